//! Chooses the branch of a union.

use super::{Dialect, Writer};
use crate::Result;
use crate::avro::logical::{Logical, parse_decimal};
use crate::avro::model::{Kind, TypeId};
use crate::avro::write_long;
use crate::json_value::{Json, Object};

/// How well a type holds a value, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Exact,
    /// Some readers see it otherwise, as 0.1 in a float, or 12.0 in a long.
    Converted,
    Rounded,
}

/// A branch that has taken a bare value.
struct Candidate {
    fit: Fit,
    bytes: Vec<u8>,
}

impl Writer<'_> {
    /// Takes the branch that the value names, as in `{"string": "a"}`, or else the one that holds it best.
    pub(super) fn union(&mut self, value: &Json, id: TypeId, branches: &[TypeId]) -> Result<()> {
        let Self { avro, dialect, .. } = *self;
        let wrapper = value.as_object().filter(|object| object.len() == 1).and_then(Object::first);
        let named = wrapper.and_then(|(tag, inner)| {
            let is_named = |&branch: &TypeId| {
                avro.schema[branch].full_name() == tag || (dialect == Dialect::Milena && avro.tag(branch) == tag)
            };
            Some((branches.iter().position(is_named)?, inner))
        });

        let Some((index, inner)) = named else {
            let may_be_bare = dialect == Dialect::Milena || matches!(value, Json::Null);
            return if may_be_bare { self.bare(value, id, branches) } else { Err(self.expected(id)) };
        };
        let as_named = |writer: &mut Self| writer.branch(inner, index, branches);
        let as_bare = |writer: &mut Self| writer.bare(value, id, branches);
        match dialect {
            Dialect::Avro => as_named(self),
            // The form that decoding gives comes first, so that a record survives a round trip.
            Dialect::Milena if avro.is_tagged(branches) => self.either(as_named, as_bare),
            Dialect::Milena => self.either(as_bare, as_named),
        }
    }

    /// If both fail, the error is that of the first.
    fn either(
        &mut self,
        first: impl FnOnce(&mut Self) -> Result<()>,
        second: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        match first(self) {
            Err(error) if self.steps_left > 0 => {
                second(self).map_err(|late| if self.steps_left > 0 { error } else { late })
            }
            outcome => outcome,
        }
    }

    /// Leaves no trace if it fails.
    fn branch(&mut self, value: &Json, index: usize, branches: &[TypeId]) -> Result<()> {
        let start = self.out.len();
        let fit = self.fit;
        write_long(index as i64, &mut self.out);
        self.value(value, branches[index]).inspect_err(|_| {
            self.out.truncate(start);
            self.fit = fit;
        })
    }

    fn bare(&mut self, value: &Json, id: TypeId, branches: &[TypeId]) -> Result<()> {
        let avro = self.avro;
        // A bare string stays a string, even if it could be read as a date.
        let is_text = value.as_str().is_some() && branches.iter().any(|&branch| avro.tag(branch) == "string");
        let mut indexes = (0..branches.len()).filter(|&index| match avro.logical_types[branches[index].0] {
            Some(Logical::Temporal(..) | Logical::Uuid) if is_text => false,
            _ => avro.is_null(branches[index]) == matches!(value, Json::Null),
        });
        if !avro.is_tagged(branches) {
            return self.branch(value, indexes.next().ok_or_else(|| self.expected(id))?, branches);
        }

        let outer_fit = self.fit;
        let start = self.out.len();
        let mut best: Option<Candidate> = None;
        let mut count = 0;
        for index in indexes {
            self.fit = Some(Fit::Exact);
            match self.branch(value, index, branches) {
                Err(_) if self.steps_left > 0 => continue,
                outcome => outcome?,
            }

            count += 1;
            let fit = self.fit.unwrap_or(Fit::Exact);
            if fit == Fit::Exact {
                self.fit = outer_fit;
                return Ok(());
            }
            let candidate = Candidate { fit, bytes: self.out.split_off(start) };
            best = best.filter(|best| best.fit <= fit).or(Some(candidate));
        }

        self.fit = outer_fit;
        let best = best.ok_or_else(|| self.expected(id))?;
        // A float in the only record that fits rounds as any float does.
        if best.fit == Fit::Rounded && (count > 1 || value.as_number().is_some()) {
            return Err(self.error(
                r#"the value is ambiguous, because no branch holds it without rounding; name one, as in {"double": 1.5}"#,
            ));
        }
        self.fit = outer_fit.map(|outer| outer.max(best.fit));
        self.out.extend(best.bytes);
        Ok(())
    }

    /// For a scalar that has been written. A default takes its first branch, as the specification says.
    pub(super) fn note_fit(&mut self, value: &Json, id: TypeId) {
        let Some(worst) = self.fit.filter(|_| !self.in_default) else { return };
        let converted_unless = |is_exact| if is_exact { Fit::Exact } else { Fit::Converted };

        let fit = match (&self.avro.schema[id].kind, value, self.avro.logical_types[id.0]) {
            (Kind::Int | Kind::Long, Json::Number(_), _) => converted_unless(value.as_i64().is_some()),
            (kind @ (Kind::Float | Kind::Double), Json::Number(digits), _) => float_fit(digits, kind),
            (Kind::Float | Kind::Double, Json::String(_), _) => Fit::Converted,
            (Kind::Bytes | Kind::Fixed(_), Json::String(text), None) => converted_unless(text.is_ascii()),
            (_, Json::String(text), Some(decimal @ (Logical::Decimal { .. } | Logical::BigDecimal))) => {
                let printed = decimal.parse_bytes(text).and_then(|bytes| decimal.format_bytes(&bytes));
                converted_unless(printed.as_ref() == Some(text))
            }
            _ => Fit::Exact,
        };
        self.fit = Some(worst.max(fit));
    }
}

/// A double holds a number if it prints with the same digits. Readers widen a float, so it must equal that double.
fn float_fit(digits: &str, kind: &Kind) -> Fit {
    let (Some(number), Ok(double), Ok(float)) = (parse_decimal(digits), digits.parse::<f64>(), digits.parse::<f32>())
    else {
        return Fit::Rounded;
    };
    let is_number = |text: String| parse_decimal(&text).is_some_and(|printed| printed == number);
    let precision = number.normalized().digits() as usize - 1;

    let is_in_double = is_number(format!("{double:e}")) || is_number(format!("{double:.precision$e}"));
    match kind {
        Kind::Double if is_in_double => Fit::Exact,
        Kind::Float if is_in_double && f64::from(float).to_bits() == double.to_bits() => Fit::Exact,
        Kind::Float if is_number(format!("{float:e}")) => Fit::Converted,
        _ => Fit::Rounded,
    }
}
