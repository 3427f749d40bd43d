//! Places the `oneof` and `extend` blocks of a scope. The body of a group counts as a message, so moving its block can
//! change the indexes by which records name their type.

use std::borrow::Cow;
use std::collections::HashMap;

use crate::protobuf::ast::{Block, Field, Types};

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Layout {
    /// As `Sections` in each scope where that keeps the indexes. In the others, groups stay among the messages.
    #[default]
    KeepingIndexes,
    /// Oneofs come before all messages, and extensions after them. Stored schemas can have this layout.
    Sections,
}

pub(super) struct Blocks<'t> {
    /// Before the messages.
    pub(super) oneofs: Cow<'t, [Block]>,
    /// Each with its keyword, by the index of its first group.
    pub(super) among_messages: HashMap<usize, (&'static str, Block)>,
    /// After the messages.
    pub(super) extends: Cow<'t, [Block]>,
}

impl Layout {
    pub(super) fn place<'t>(self, oneofs: &'t [Block], types: &'t Types) -> Blocks<'t> {
        let indexes: HashMap<_, _> = types.messages.iter().enumerate().map(|(at, it)| (&*it.name, at)).collect();
        let index = |field: &Field| indexes.get(&*field.type_name).copied().filter(|_| field.is_group);
        let groups = |blocks: &[Block]| blocks.iter().flat_map(|it| &it.fields).filter_map(index).collect::<Vec<_>>();
        let sections_keep_indexes = groups(oneofs).into_iter().enumerate().all(|(at, index)| at == index)
            && groups(&types.extends).into_iter().rev().enumerate().all(|(at, index)| index + at + 1 == indexes.len());
        let mut among_messages = HashMap::new();
        if self == Self::Sections || sections_keep_indexes {
            return Blocks { oneofs: oneofs.into(), among_messages, extends: types.extends.as_slice().into() };
        }
        let mut plain_oneofs = Vec::new();
        for mut oneof in oneofs.iter().cloned() {
            oneof.fields.sort_by_key(index);
            match oneof.fields.iter().find_map(index) {
                Some(first) => among_messages.extend([(first, ("oneof ", oneof))]),
                None => plain_oneofs.push(oneof),
            }
        }
        // A descriptor does not show which extensions shared a block, so each group gets its own.
        let mut plain_extends = Vec::new();
        for extend in &types.extends {
            let block = |fields| Block { name: extend.name.clone(), options: Vec::new(), fields };
            let (groups, others): (Vec<_>, Vec<_>) = extend.fields.iter().cloned().partition(|it| index(it).is_some());
            among_messages
                .extend(groups.into_iter().filter_map(|it| Some((index(&it)?, ("extend ", block(vec![it]))))));
            plain_extends.extend((!others.is_empty()).then(|| block(others)));
        }
        Blocks { oneofs: plain_oneofs.into(), among_messages, extends: plain_extends.into() }
    }
}
