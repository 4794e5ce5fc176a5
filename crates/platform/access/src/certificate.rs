//! Client certificates, and the permissions of their subjects.

use std::{fmt, str::FromStr};

use x509_cert::{
    Certificate,
    der::{Decode, Tag, Tagged},
};

use crate::{AccessError, AuthMethod, Caller, Permissions, subject::attributes};

/// Names of attributes, by their object identifiers.
const ATTRIBUTES: [(&str, &str); 10] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
];

/// The subject of a certificate: its attributes in order, as in `/O=Acme/CN=worker`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateSubject(Vec<(String, String)>);

impl CertificateSubject {
    /// Reads the subject of a certificate in DER. It proves nothing unless the certificate was verified.
    ///
    /// # Errors
    /// If it is not a certificate.
    pub fn of(certificate: &[u8]) -> Result<Self, AccessError> {
        let bad =
            |_| AccessError::Bad("the subject of the client's certificate cannot be read".into());
        let certificate = Certificate::from_der(certificate).map_err(bad)?;
        let attributes = certificate.tbs_certificate().subject().iter().filter_map(|attribute| {
            let value = &attribute.value;
            let is_text = matches!(
                value.tag(),
                Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString
            );
            let text = std::str::from_utf8(value.value()).ok().filter(|_| is_text)?;
            let id = attribute.oid.to_string();
            let name = ATTRIBUTES.iter().find(|(known, _)| *known == id).map(|(_, name)| *name);
            Some((name.map_or(id, ToOwned::to_owned), text.to_owned()))
        });
        Ok(Self(attributes.collect()))
    }

    /// The caller with this subject, and the permissions that these grants give it.
    #[must_use]
    pub fn caller(&self, grants: &[Grant]) -> Caller {
        let mut permissions = Permissions::default();
        let mut why_none =
            Some("no entry of auth.certificates matches this certificate".to_owned());
        for grant in grants.iter().filter(|grant| grant.is_for(self)) {
            permissions.extend(&grant.permissions);
            why_none = None;
        }
        let (name, method) = (self.to_string(), AuthMethod::Certificate);
        Caller { name, method, permissions, why_none }
    }
}

impl fmt::Display for CertificateSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, value)| write!(f, "/{name}={value}"))
    }
}

/// Permissions for subjects with some attributes: `/O=Acme/CN=worker -> payments:worker`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    subject: CertificateSubject,
    permissions: Permissions,
}

impl Grant {
    /// True if a subject has all attributes of this grant.
    fn is_for(&self, subject: &CertificateSubject) -> bool {
        self.subject.0.iter().all(|attribute| subject.0.contains(attribute))
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("{text:?} is not of the form /CN=NAME -> NAMESPACE:ROLE");
        let (subject, permissions) = text.split_once("->").ok_or_else(bad)?;
        let attributes = attributes(subject).map_err(|part| {
            format!("{part:?} is not an attribute of a subject, such as CN=NAME")
        })?;
        let attributes = attributes.into_iter().map(|(name, value)| {
            let known = ATTRIBUTES.iter().find(|(_, known)| known.eq_ignore_ascii_case(&name));
            let is_id = name.starts_with(|c: char| c.is_ascii_digit());
            match known {
                Some((_, known)) => Ok(((*known).to_owned(), value)),
                None if is_id => Ok((name, value)),
                None => Err(format!("{name:?} is not the name of an attribute of a subject")),
            }
        });
        let subject = CertificateSubject(attributes.collect::<Result<_, String>>()?);
        let mut given = Permissions::default();
        for permission in permissions.split_whitespace() {
            given.add(permission)?;
        }
        if given == Permissions::default() {
            return Err(bad());
        }
        Ok(Self { subject, permissions: given })
    }
}

/// In a form that reads back: a slash in a value would begin another attribute.
impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.subject.0.iter().any(|(_, value)| value.contains('/')) {
            let all = self.subject.0.iter();
            let all: Vec<String> = all.map(|(name, value)| format!("{name}=\"{value}\"")).collect();
            return write!(f, "{} -> {}", all.join(","), self.permissions);
        }
        write!(f, "{} -> {}", self.subject, self.permissions)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_base::Needs;

    use super::*;

    fn subject(attributes: &[(&str, &str)]) -> CertificateSubject {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        CertificateSubject(attributes.iter().map(owned).collect())
    }

    #[test]
    fn certificate_grant_applies_only_to_matching_subjects() {
        let grants: Vec<Grant> =
            ["/O=Acme Corp/cn=worker -> a:worker b:read", "OU=ops->system:admin"]
                .iter()
                .map(|text| text.parse().unwrap())
                .collect();
        assert_eq!(grants[0].to_string(), "/O=Acme Corp/CN=worker -> a:worker b:read");
        let worker = subject(&[("C", "DE"), ("O", "Acme Corp"), ("CN", "worker")]);
        let caller = worker.caller(&grants);
        assert_eq!(caller.name, "/C=DE/O=Acme Corp/CN=worker");
        assert!(caller.may(Needs::Worker, Some("a")) && !caller.may(Needs::Worker, Some("b")));
        let other = subject(&[("O", "Other"), ("CN", "worker")]).caller(&grants);
        assert_eq!(other.permissions, Permissions::default());
        assert!(other.why_none.unwrap().contains("auth.certificates"));
        assert!(subject(&[("OU", "ops")]).caller(&grants).may(Needs::Admin, None));
    }

    #[test]
    fn certificate_grant_round_trips_through_text() {
        for text in ["O = Acme, CN = a/b -> a:read", "/O=Acme/CN=b -> a:read"] {
            let grant: Grant = text.parse().unwrap();
            assert_eq!(grant.to_string().parse(), Ok(grant), "{text}");
        }
    }

    #[test]
    fn malformed_certificate_grant_is_rejected() {
        for text in [
            "",
            "CN=a",
            "-> a:read",
            "CN=a ->",
            "CN= -> a:read",
            "a -> a:read",
            "XX=a -> a:read",
            "CN=a -> a",
            "O = Acme, title = Dr -> a:read",
        ] {
            assert!(text.parse::<Grant>().is_err(), "{text}");
        }
    }

    #[test]
    fn reading_subject_of_invalid_certificate_fails() {
        assert!(CertificateSubject::of(b"0\x03\x02\x01\x00").is_err());
    }
}
