//! Prepares root certificates for sqlx, which trusts every certificate that it is given.

use base64::{Engine, prelude::BASE64_STANDARD};
use rustls::pki_types::CertificateDer;
use x509_cert::{Certificate, der::Decode};

use crate::clock;

/// The certificates of a store that are valid now, and lead to a self-signed one in that store.
pub(super) fn trusted_by_libpq(store: Vec<CertificateDer<'_>>) -> Vec<CertificateDer<'_>> {
    let now = clock::now().timestamp().unsigned_abs();
    let mut candidates = Vec::new();
    for der in store {
        if let Ok(certificate) = Certificate::from_der(&der)
            && let fields = certificate.tbs_certificate
            && fields.validity.not_before.to_unix_duration().as_secs() <= now
            && now <= fields.validity.not_after.to_unix_duration().as_secs()
        {
            candidates.push((der, fields));
        }
    }

    let (mut trusted, mut subjects) = (Vec::new(), Vec::new());
    while let Some(index) = candidates
        .iter()
        .position(|(_, it)| it.issuer == it.subject || subjects.contains(&it.issuer))
    {
        let (der, fields) = candidates.swap_remove(index);
        trusted.push(der);
        subjects.push(fields.subject);
    }
    trusted
}

pub(super) fn to_pem(certificates: &[CertificateDer<'_>]) -> Vec<u8> {
    let sections = certificates.iter().map(|der| {
        let text = BASE64_STANDARD.encode(der);
        format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
    });
    String::from_iter(sections).into_bytes()
}
