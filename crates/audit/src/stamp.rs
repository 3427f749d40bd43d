//! A stamp is a browser's address, signed by the node that serves the console. The console is an ordinary client of any
//! broker, and presents the stamp on its connections.
//!
//! The key is the node's incarnation id. It is random, and every node has it in its metadata. A client can read it only
//! with ClusterAction, with which it could also send an Envelope in any name.

use std::net::IpAddr;

use milena_metadata::Image;
use milena_security::sasl::TokenSecret;
use milena_types::BrokerId;
use subtle::ConstantTimeEq;

const PREFIX: &str = "milena-console ";

/// `None` if the node is not registered. The signature is hex, which the request log hides at this length.
pub(crate) fn sign(image: &Image, node: BrokerId, browser: IpAddr) -> Option<String> {
    let broker = image.cluster().broker(node).map(|broker| broker.incarnation_id);
    let key = broker.or_else(|| Some(image.cluster().controller(node)?.incarnation_id))?;
    let claim = format!("{PREFIX}{node} {browser} ");
    let signature = TokenSecret::new(Some(&key.to_string()))?.hmac(&claim);
    Some(signature.iter().fold(claim, |stamp, byte| stamp + &format!("{byte:02x}")))
}

/// The browser's address, if a node of this cluster has signed it.
pub(crate) fn verify(image: &Image, stamp: &str) -> Option<IpAddr> {
    let mut parts = stamp.strip_prefix(PREFIX)?.split(' ');
    let node = BrokerId(parts.next()?.parse().ok()?);
    let browser = parts.next()?.parse().ok()?;
    bool::from(sign(image, node, browser)?.as_bytes().ct_eq(stamp.as_bytes())).then_some(browser)
}

#[cfg(test)]
mod tests {
    use milena_protocol::Uuid;
    use milena_protocol::messages::RegisterBrokerRecord;

    use super::*;

    #[test]
    fn a_stamp_holds_only_for_its_address_and_the_run_of_its_node() {
        let [image, restarted] = [1, 2].map(|run| {
            let incarnation_id = Uuid::from_bytes([run; 16]);
            let record = RegisterBrokerRecord { broker_id: 1, incarnation_id, ..Default::default() };
            Image::default().apply(&[record.into()]).unwrap().0
        });
        let browser = "2001:db8::7".parse().unwrap();
        let stamp = sign(&image, BrokerId(1), browser).unwrap();
        assert_eq!(verify(&image, &stamp), Some(browser));
        assert_eq!(verify(&restarted, &stamp), None);
        for forged in [&stamp.replace("::7", "::8"), &stamp.replace(" 1 ", " 2 "), &stamp[..stamp.len() - 2]] {
            assert_eq!(verify(&image, forged), None, "{forged}");
        }
        assert_eq!(milena_config::secrets::redact(&stamp), "milena-console 1 2001:db8::7 [hidden]");
    }
}
