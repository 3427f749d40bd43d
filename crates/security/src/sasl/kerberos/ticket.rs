//! A ticket as its client holds it, and the request that presents it.

use super::crypto::{Key, Usage, random_number};
use super::der::{self, Tag};
use super::{MICROS_PER_SECOND, Name};

#[derive(Clone)]
pub(super) struct Ticket {
    pub(super) client: Name,
    pub(super) server: Name,
    pub(super) session_key: Key,
    pub(super) start: i64,
    pub(super) end: i64,
    /// 0 if it is not renewable.
    pub(super) renew_until: i64,
    pub(super) encoded: Vec<u8>,
}

impl Ticket {
    /// An AP-REQ with an encoded checksum, and the sequence number in it.
    pub(super) fn request(&self, options: u32, checksum: Vec<u8>, usage: Usage, micros: i64) -> (Vec<u8>, u32) {
        let sequence = random_number();
        let authenticator = [
            (0, der::integer(der::VERSION)),
            (1, der::text(&self.client.realm)),
            (2, der::name(&self.client)),
            (3, checksum),
            (4, der::integer(micros % MICROS_PER_SECOND)),
            (5, der::time(micros / MICROS_PER_SECOND)),
            (7, der::integer(sequence.into())),
        ];
        let request = [
            (0, der::integer(der::VERSION)),
            (1, der::integer(Tag::ApReq as i64)),
            (2, der::flags(options)),
            (3, self.encoded.clone()),
            (4, der::encrypted(&self.session_key, usage, &der::message(Tag::Authenticator, &authenticator))),
        ];
        (der::message(Tag::ApReq, &request), sequence)
    }
}
