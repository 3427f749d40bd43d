//! A sample record with an empty value for each field.

use super::Protobuf;
use super::well_known::Form;
use crate::json_value::{Json, Object};
use crate::protobuf::model::{Kind, MessageId};
use crate::protobuf::scalar::Scalar;
use crate::sample::Budget;

impl Protobuf {
    pub(crate) fn sample(&self) -> Option<Json> {
        self.sample_of(Kind::Message(self.id), &mut Vec::new(), &mut Budget::default())
    }

    /// `None` for a message that is among the `enclosing` ones, for the rarer well-known types, and beyond the budget.
    fn sample_of(&self, kind: Kind, enclosing: &mut Vec<MessageId>, budget: &mut Budget) -> Option<Json> {
        if !budget.take(enclosing.len()) {
            return None;
        }

        Some(match kind {
            Kind::Scalar(Scalar::Bool) => Json::Bool(false),
            Kind::Scalar(Scalar::String | Scalar::Bytes) => "".into(),
            Kind::Scalar(_) => Json::Number("0".to_owned()),
            Kind::Enum(index) => Json::String(budget.copy(self.model.enums[index].numbers.first()?.0)?),
            Kind::Message(id) => match Form::of(&self.model, id) {
                Form::Timestamp => "1970-01-01T00:00:00Z".into(),
                Form::Duration => "0s".into(),
                Form::Object if !enclosing.contains(&id) => Json::Object(self.sample_fields(id, enclosing, budget)),
                _ => return None,
            },
        })
    }

    fn sample_fields(&self, id: MessageId, enclosing: &mut Vec<MessageId>, budget: &mut Budget) -> Object {
        let mut values = Object::new();
        let mut oneofs = Vec::new();
        enclosing.push(id);
        for field in self.model[id].fields.values() {
            if field.oneof.is_some_and(|oneof| oneofs.contains(&oneof)) {
                continue;
            }

            let value = match field.kind {
                Kind::Message(entry) if self.model[entry].is_map_entry => Some(Json::Object(Object::new())),
                kind if field.is_repeated() => {
                    Some(Json::Array(Vec::from_iter(self.sample_of(kind, enclosing, budget))))
                }
                kind => self.sample_of(kind, enclosing, budget),
            };
            if let Some((value, name)) = value.zip(budget.copy(&field.name)) {
                oneofs.extend(field.oneof);
                values.insert(name, value);
            }
        }
        enclosing.pop();
        values
    }
}
