//! In a descriptor, an enum's values share the scope around the enum. A value whose name is taken there gets the name of
//! its enum as a prefix.

use std::collections::{HashMap, HashSet};

use crate::protobuf::model::{EnumType, GLOBAL, Model, ROOT_FILE, SymbolId};

pub(super) struct EnumNames<'m> {
    model: &'m Model,
    taken: HashSet<(SymbolId, String)>,
    renamed: HashMap<(SymbolId, &'m str), String>,
}

impl<'m> EnumNames<'m> {
    pub(super) fn new(model: &'m Model) -> Self {
        let taken = model.symbols.iter().filter_map(|it| Some((it.parent?, it.name().to_owned()))).collect();
        let mut names = Self { model, taken, renamed: HashMap::new() };
        // A client loads the imports first.
        let (own, imported) =
            model.enums.split_at(model.enums.partition_point(|it| model[it.symbol].file == ROOT_FILE));
        for enumeration in imported.iter().chain(own) {
            let scope = model[enumeration.symbol].parent.unwrap_or(GLOBAL);
            for name in enumeration.numbers.keys() {
                if !names.taken.insert((scope, name.clone())) {
                    let prefixed = names.prefixed(enumeration, name);
                    names.renamed.insert((enumeration.symbol, name), prefixed);
                }
            }
        }
        names
    }

    /// Takes a free name.
    pub(super) fn prefixed(&mut self, enumeration: &EnumType, name: &str) -> String {
        let symbol = &self.model[enumeration.symbol];
        let mut name = format!("{}_{name}", symbol.name());
        while !self.taken.insert((symbol.parent.unwrap_or(GLOBAL), name.clone())) {
            name.push('_');
        }
        name
    }

    pub(super) fn get<'n>(&'n self, enumeration: &EnumType, name: &'n str) -> &'n str {
        self.renamed.get(&(enumeration.symbol, name)).map_or(name, String::as_str)
    }
}
