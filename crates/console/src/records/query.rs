//! The format and the filter that a visitor has chosen for a topic's records.

use std::sync::Arc;

use milena_operations::filter::Filter;
use milena_records::Record;
use milena_schema::Part;

use super::decoder::Decoder;
use crate::context::Context;
use crate::error::{PageError, Result};

pub(crate) struct RecordQuery {
    pub(crate) decoder: Decoder,
    filter: Filter,
    has_digits: bool,
}

impl RecordQuery {
    pub(crate) fn new(cx: &Context) -> Result<Arc<Self>> {
        let params = &cx.params;
        let mut filter = Filter::default();
        filter.add_key(params.text("key"));
        filter.add_value(params.text("value"));
        filter.add_header(params.text("header"));
        params.all("field").try_for_each(|text| filter.add_field(text)).map_err(PageError::invalid)?;
        let mut texts = ["key", "value", "field"].into_iter().flat_map(|name| params.all(name));
        let has_digits = texts.any(|text| text.contains(|c: char| c.is_ascii_digit()));
        Ok(Arc::new(Self { decoder: Decoder::chosen(cx, params.required("topic")?)?, filter, has_digits }))
    }

    /// May block on the schema registry.
    pub(crate) fn matches(&self, record: &Record<'_>) -> Result<bool> {
        let forms =
            |part, is_read| if is_read { self.decoder.forms(record, part, self.has_digits) } else { Ok(Vec::new()) };
        let key = forms(Part::Key, self.filter.reads_key())?;
        let value = forms(Part::Value, self.filter.reads_value())?;
        Ok(self.filter.matches(&key, &value, record.headers))
    }
}
