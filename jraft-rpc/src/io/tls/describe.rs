//! Translates TLS errors into messages for operators.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use crate::io::RejectedCertificate;

/// Replaces the message of `error` with a description for operators. Certificate errors are wrapped
/// in [`RejectedCertificate`].
pub(super) fn translate_error(kind: io::ErrorKind, error: &io::Error) -> io::Error {
    let is_certificate_error = matches!(
        error.get_ref().and_then(|error| error.downcast_ref()),
        Some(
            Error::InvalidCertificate(_)
                | Error::NoCertificatesPresented
                | Error::InvalidMessage(InvalidMessage::InvalidContentType)
                | Error::AlertReceived(
                    AlertDescription::UnknownCA
                        | AlertDescription::DecryptError
                        | AlertDescription::CertificateExpired
                        | AlertDescription::CertificateRequired
                        | AlertDescription::CertificateUnknown
                        | AlertDescription::BadCertificate
                        | AlertDescription::UnsupportedCertificate
                )
        )
    );
    // Corruption on an established connection can look like a peer without TLS.
    let tls_error = error.get_ref().and_then(|error| error.downcast_ref());
    let in_handshake = !matches!(tls_error, Some(Error::InvalidMessage(_)));
    if is_certificate_error {
        io::Error::new(kind, RejectedCertificate { reason: describe_error(error), in_handshake })
    } else {
        io::Error::new(kind, describe_error(error))
    }
}

/// Returns the error for a certificate that this side rejects after the handshake.
pub(super) fn certificate_error(reason: String) -> io::Error {
    io::Error::other(RejectedCertificate { reason, in_handshake: false })
}

/// Describes an error from the handshake or from an established connection.
pub(super) fn describe_error(error: &io::Error) -> String {
    let Some(tls_error) = error.get_ref().and_then(|error| error.downcast_ref::<Error>()) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                "connection closed during the TLS handshake; check that the peer has TLS enabled"
                    .to_owned()
            }
            _ => error.to_string(),
        };
    };
    match tls_error {
        Error::InvalidCertificate(error) => {
            format!("peer certificate {}", describe_certificate_error(error))
        }
        Error::NoCertificatesPresented => "peer presented no certificate".to_owned(),
        Error::AlertReceived(alert) => describe_alert(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "peer does not use TLS".to_owned()
        }
        _ => format!("TLS error: {tls_error}"),
    }
}

/// Describes a certificate error as a phrase that follows "certificate", such as "has expired".
pub(super) fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; check the system clocks".to_owned()
        }
        CertificateError::UnknownIssuer => {
            "is not signed by a trusted CA, or is from another secret".to_owned()
        }
        CertificateError::BadSignature => {
            "is signed by a different CA with the same name as a trusted CA".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage; it must allow both client and server \
             authentication"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            let presented_names =
                if presented.is_empty() { "none".to_owned() } else { presented.join(", ") };
            format!(
                "is not valid for {expected}; it needs that name as a subjectAltName (has: \
                 {presented_names}; the common name is ignored)"
            )
        }
        CertificateError::Other(other)
            if matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            "is a CA certificate, not an end-entity certificate".to_owned()
        }
        _ => format!("is invalid: {error}"),
    }
}

/// Describes an alert that the peer sent.
fn describe_alert(alert: AlertDescription) -> String {
    let reason = match alert {
        AlertDescription::UnknownCA => {
            "it does not trust the CA of our certificate, or has another secret"
        }
        AlertDescription::DecryptError => {
            "it trusts a different CA with the same name as our certificate's CA"
        }
        AlertDescription::CertificateExpired => {
            "our certificate is expired or not yet valid by the peer's clock"
        }
        AlertDescription::CertificateRequired => "it requires a client certificate",
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown => "it does not accept our certificate",
        AlertDescription::ProtocolVersion => "it uses a different TLS version",
        _ => return format!("peer rejected the TLS connection: {alert:?}"),
    };
    format!("peer rejected the TLS connection: {reason}")
}
