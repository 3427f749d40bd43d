//! The `Content-Encoding` of a body. The decoders of batches do not serve here, because like Kafka's they ignore what
//! follows a gzip member.

use std::io::Read;

use flate2::bufread::MultiGzDecoder;
use milena_http::{MAX_BODY_BYTES, Request, header};

use crate::error::{Code, Result};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Coding {
    Gzip,
    Zstd,
}

impl Coding {
    /// `None` for a plain body.
    pub(crate) fn of(request: &Request) -> Result<Option<Self>> {
        let lists = request.headers().get_all(header::CONTENT_ENCODING).iter().map(|list| list.to_str().unwrap_or("?"));
        let names = lists.flat_map(|list| list.split(',')).map(|name| name.trim().to_ascii_lowercase());
        let mut names = names.filter(|name| !matches!(&**name, "" | "identity"));

        match (names.next().as_deref(), names.next()) {
            (None, _) => Ok(None),
            (Some("gzip" | "x-gzip"), None) => Ok(Some(Self::Gzip)),
            (Some("zstd"), None) => Ok(Some(Self::Zstd)),
            _ => {
                Err(Code::MEDIA_TYPE
                    .because("The Content-Encoding must be gzip or zstd. Or send the body uncompressed."))
            }
        }
    }

    /// Takes [`MAX_BODY_BYTES`] of memory at most. In one call, zstd needs no window beside it.
    pub(crate) fn decode(self, body: &[u8]) -> Result<Vec<u8>> {
        let mut plain = Vec::with_capacity(MAX_BODY_BYTES + 1);
        let outcome = match self {
            Self::Gzip => {
                let mut decoder = MultiGzDecoder::new(body).take(MAX_BODY_BYTES as u64 + 1);
                decoder.read_to_end(&mut plain).map_err(|error| error.to_string())
            }
            Self::Zstd => {
                zstd_safe::decompress(&mut plain, body).map_err(|code| zstd_safe::get_error_name(code).to_owned())
            }
        };

        match outcome {
            Ok(bytes) if bytes <= MAX_BODY_BYTES => Ok(plain),
            Err(cause) if !cause.contains("buffer is too small") => {
                Err(Code::MALFORMED.because(format!("The body does not fit its Content-Encoding: {cause}.")))
            }
            _ => Err(Code::TOO_LARGE.because(format!("The decompressed body is larger than {MAX_BODY_BYTES} bytes."))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compress(coding: Coding, plain: &[u8]) -> Vec<u8> {
        if coding == Coding::Zstd {
            return zstd::encode_all(plain, 3).unwrap();
        }
        let mut body = Vec::new();
        flate2::read::GzEncoder::new(plain, flate2::Compression::fast()).read_to_end(&mut body).unwrap();
        body
    }

    #[test]
    fn a_body_is_decompressed_whole_or_refused() {
        for coding in [Coding::Gzip, Coding::Zstd] {
            let length = |body: &[u8]| coding.decode(body).map(|plain| plain.len()).map_err(|error| error.code.0);
            let zeros = |count| compress(coding, &vec![0; count]);
            assert_eq!(length(&zeros(MAX_BODY_BYTES)), Ok(MAX_BODY_BYTES), "{coding:?}");
            assert_eq!([1, 2].map(|excess| length(&zeros(MAX_BODY_BYTES + excess))), [Err(413); 2], "{coding:?}");

            let one = compress(coding, b"a line\n");
            let two = one.repeat(2);
            assert_eq!(length(&two), Ok(14));
            for cut in (1..two.len()).filter(|cut| *cut != one.len()) {
                assert_eq!(length(&two[..cut]), Err(400), "{coding:?} {cut}");
            }
            assert_eq!(length(&[&one[..], b"another line\n"].concat()), Err(400), "{coding:?}");
        }
    }
}
