//! Converts a cipher list of OpenSSL, which librdkafka takes as `ssl.cipher.suites`, to the Java client's names.

/// A cipher list does not restrict TLS 1.3.
const TLS13_SUITES: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// The keywords that select every supported suite of TLS 1.2.
const COMMON_KEYWORDS: [&str; 9] = ["ALL", "DEFAULT", "HIGH", "TLSv1.2", "ECDH", "ECDHE", "EECDH", "kECDHE", "kEECDH"];

/// An authentication or a cipher: its part of a suite's name for Java and for OpenSSL, and the keywords that select it.
type Algorithm = (&'static str, &'static str, &'static [&'static str]);

const AUTHENTICATIONS: [Algorithm; 2] = [("ECDSA", "ECDSA", &["aECDSA", "ECDSA"]), ("RSA", "RSA", &["aRSA"])];
const CIPHERS: [Algorithm; 3] = [
    ("AES_128_GCM_SHA256", "AES128-GCM-SHA256", &["AES", "AES128", "AESGCM", "FIPS"]),
    ("AES_256_GCM_SHA384", "AES256-GCM-SHA384", &["AES", "AES256", "AESGCM", "FIPS"]),
    ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305", &["CHACHA20"]),
];

/// How OpenSSL's names and keywords of secure suites begin, including those that the client lacks.
const FAMILIES: [&str; 10] = ["AES", "ARIA", "CAMELLIA", "DH", "ECDH", "EDH", "EECDH", "RSA", "kDHE", "kRSA"];

/// The suites that `list` allows, separated by commas. `None` if it is not a cipher list of OpenSSL.
pub(super) fn java_suites(list: &str) -> Option<String> {
    let rules: Vec<_> = list.split([':', ',', ';', ' ']).filter(|rule| !rule.is_empty()).collect();
    let has_java_names = rules.iter().all(|rule| rule.starts_with("TLS_") || rule.starts_with("SSL_"));
    if list.contains("${") || (has_java_names && !list.contains(':')) {
        return None;
    }

    let mut suites = Vec::new();
    for (java_authentication, authentication, authentication_keywords) in AUTHENTICATIONS {
        for (java_cipher, cipher, cipher_keywords) in CIPHERS {
            let java_name = format!("TLS_ECDHE_{java_authentication}_WITH_{java_cipher}");
            let name = format!("ECDHE-{authentication}-{cipher}");
            let words = [&COMMON_KEYWORDS[..], authentication_keywords, cipher_keywords, &[&name, &java_name]].concat();
            if allows(&rules, &words) {
                suites.push(java_name);
            }
        }
    }

    // A list of suites that the client lacks still allows TLS 1.3. A misspelt one stays an error.
    let is_known = |rule: &&str| {
        TLS13_SUITES.contains(rule)
            || COMMON_KEYWORDS.contains(rule)
            || FAMILIES.iter().any(|family| rule.starts_with(family))
    };
    if suites.is_empty() && !rules.iter().any(is_known) {
        return None;
    }
    suites.extend(TLS13_SUITES.map(str::to_owned));
    Some(suites.join(","))
}

/// Whether the rules allow the suite that has these names and keywords. See OpenSSL's manual page `openssl-ciphers`.
fn allows(rules: &[&str], words: &[&str]) -> bool {
    let mut is_allowed = false;
    for rule in rules {
        // `@SECLEVEL=2` may follow a keyword without a separator.
        let rule = rule.split_once('@').map_or(*rule, |(before, _)| before);
        let selector = rule.trim_start_matches(['!', '-', '+']);
        if !selector.split('+').all(|word| words.contains(&word)) {
            continue;
        }

        match rule.chars().next() {
            Some('!') => return false,
            Some('-') => is_allowed = false,
            // It changes only the order.
            Some('+') => {}
            _ => is_allowed = true,
        }
    }
    is_allowed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected suites are those that `openssl ciphers -stdname LIST` prints.
    #[test]
    fn a_list_selects_the_suites_that_openssl_does() {
        for (list, expected) in [
            ("ECDHE-RSA-AES256-GCM-SHA384", "RSA_256"),
            ("ECDHE-ECDSA-AES128-GCM-SHA256:AES256-SHA, ECDHE-RSA-CHACHA20-POLY1305", "ECDSA_128 RSA_CHA"),
            ("HIGH:!aNULL:!MD5:!RSA:!SHA256:@STRENGTH", "ECDSA_128 ECDSA_256 ECDSA_CHA RSA_128 RSA_256 RSA_CHA"),
            ("DEFAULT@SECLEVEL=2:!AES", "ECDSA_CHA RSA_CHA"),
            ("EECDH+AESGCM+aRSA", "RSA_128 RSA_256"),
            ("!ECDSA:ALL:-AES:AES256", "RSA_256 RSA_CHA"),
            ("CHACHA20:+AES", "ECDSA_CHA RSA_CHA"),
            ("TLS_AES_128_GCM_SHA256:ECDHE-ECDSA-AES256-GCM-SHA384", "ECDSA_256"),
            ("AES256-GCM-SHA384", ""),
            ("HIGH:!ECDHE", ""),
        ] {
            let suites = java_suites(list).expect(list);
            let tls12 = suites.strip_suffix(&TLS13_SUITES.join(",")).expect(list);
            let short = |name: &str| {
                let (authentication, cipher) = name["TLS_ECDHE_".len()..].split_once("_WITH_").unwrap();
                format!("{authentication}_{}", &cipher.trim_start_matches("AES_")[..3])
            };
            assert_eq!(tls12.split_terminator(',').map(short).collect::<Vec<_>>().join(" "), expected, "{list}");
        }
    }

    #[test]
    fn java_names_references_and_unknown_words_are_left_to_the_client() {
        for list in ["", "TLS_AES_128_GCM_SHA256, SSL_RSA_WITH_RC4_128_MD5", "${file:/a:HIGH:b}", "hgih:!aNULL"] {
            assert_eq!(java_suites(list), None, "{list}");
        }
    }
}
