//! The key derivation of RFC 3961, section 5.1, for AES.

use aes::cipher::{BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes256, Block};

/// By how many bits each copy of the input is rotated to the right of the one before.
const ROTATION_BITS: usize = 13;

/// `DK(key, constant)`, for a key of 16 or 32 bytes.
pub(super) fn derive_key(key: &[u8], constant: &[u8]) -> Vec<u8> {
    let mut block = Block::from(n_fold::<16>(constant));
    let mut derived = Vec::with_capacity(key.len());
    while derived.len() < key.len() {
        Aes128::new_from_slice(key)
            .map(|cipher| cipher.encrypt_block(&mut block))
            .or_else(|_| Aes256::new_from_slice(key).map(|cipher| cipher.encrypt_block(&mut block)))
            .expect("the key has one of the two lengths");
        derived.extend_from_slice(&block);
    }
    derived
}

/// Joins rotated copies of `input` until they fill whole pieces of `N` bytes, and adds those in ones' complement.
fn n_fold<const N: usize>(input: &[u8]) -> [u8; N] {
    let bits = 8 * input.len();
    let copies = (1..N).find(|copies| (copies * input.len()).is_multiple_of(N)).unwrap_or(N);
    let mut sums = [0_u32; N];
    for copy in 0..copies {
        for bit in (0..bits).filter(|bit| input[bit / 8] & (0x80 >> (bit % 8)) != 0) {
            let position = copy * bits + (bit + copy * ROTATION_BITS) % bits;
            sums[position / 8 % N] += 0x80 >> (position % 8);
        }
    }
    // The carry of the first byte goes to the last.
    while let Some(at) = sums.iter().rposition(|sum| *sum > 0xff) {
        sums[at] -= 0x100;
        sums[(at + N - 1) % N] += 1;
    }
    sums.map(|sum| sum as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    }

    #[test]
    fn folds_match_appendix_a_of_rfc_3961() {
        for (folded, expected) in [
            (&n_fold::<8>(b"012345")[..], "be072631276b1955"),
            (&n_fold::<7>(b"password"), "78a07b6caf85fa"),
            (&n_fold::<8>(b"Rough Consensus, and Running Code"), "bb6ed30870b7f0e0"),
            (&n_fold::<21>(b"password"), "59e4a8ca7c0385c3c37b3f6d2000247cb6e6bd5b3e"),
            (
                &n_fold::<24>(b"MASSACHVSETTS INSTITVTE OF TECHNOLOGY"),
                "db3b0d8f0b061e603282b308a50841229ad798fab9540c1b",
            ),
            (&n_fold::<21>(b"Q"), "518a54a215a8452a518a54a215a8452a518a54a215"),
            (&n_fold::<21>(b"ba"), "fb25d531ae8974499f52fd92ea9857c4ba24cf297e"),
            (&n_fold::<8>(b"kerberos"), "6b65726265726f73"),
        ] {
            assert_eq!(folded, bytes(expected));
        }
    }

    /// RFC 3961 has derived keys only for triple DES.
    #[test]
    fn keys_match_appendix_b_of_rfc_3962() {
        let base = bytes("cdedb5281bb2f801565a1122b25635150ad1f7a04bb9f3a333ecc0e2e1f70837");
        for key in
            ["42263c6e89f4fc28b8df68ee09799f15", "fe697b52bc0d3ce14432ba036a92e65bbb52280990a2fa27883998d72af30161"]
        {
            assert_eq!(derive_key(&base[..key.len() / 2], b"kerberos"), bytes(key));
        }
    }
}
