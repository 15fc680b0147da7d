//! Says in plain words why there is no TLS connection.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// Why a handshake failed, or a connection was closed after it.
pub(super) fn describe_error(error: &io::Error) -> String {
    let Some(tls) = error.get_ref().and_then(|error| error.downcast_ref::<Error>()) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                "the connection was closed during the TLS handshake: does the other side speak TLS?"
                    .to_owned()
            }
            _ => error.to_string(),
        };
    };
    match tls {
        Error::InvalidCertificate(error) => {
            format!("the certificate of the other side {}", describe_certificate_error(error))
        }
        Error::NoCertificatesPresented => "the other side shows no certificate".to_owned(),
        Error::AlertReceived(alert) => describe_alert(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side speaks no TLS".to_owned()
        }
        _ => format!("no TLS connection: {tls}"),
    }
}

/// What is wrong with a certificate: the end of a sentence that begins with it.
pub(super) fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: are the clocks right?".to_owned()
        }
        CertificateError::UnknownIssuer => {
            "comes from no authority that is trusted here".to_owned()
        }
        CertificateError::BadSignature => {
            "comes from another authority of the same name as one that is trusted here".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is made for another purpose (extended key usage): it must allow clients and servers"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            let has = if presented.is_empty() { "none".to_owned() } else { presented.join(", ") };
            format!(
                "is not valid for {expected}: it needs that as a subjectAltName, and has {has}. The common name does not count"
            )
        }
        CertificateError::Other(other)
            if matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            "is that of an authority, and not of a process".to_owned()
        }
        _ => format!("is not accepted: {error}"),
    }
}

/// What the other side says of us.
fn describe_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::UnknownCA => "it does not trust the authority of our certificate",
        AlertDescription::DecryptError => {
            "it trusts another authority of the same name as that of our certificate"
        }
        AlertDescription::CertificateExpired => "our certificate is not valid now, by its clock",
        AlertDescription::CertificateRequired => "it wants a certificate",
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown => "it does not accept our certificate",
        AlertDescription::ProtocolVersion => "it speaks another version of TLS",
        _ => return format!("the other side refuses the TLS connection: {alert:?}"),
    };
    format!("the other side refuses the TLS connection: {why}")
}
