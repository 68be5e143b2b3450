//! The part that all custom TLS verifiers share: the check of the handshake's signature.

/// Writes the three signature methods of rustls's `ServerCertVerifier` or `ClientCertVerifier`.
/// They prove that the peer has the key of its certificate, whichever certificates the verifier
/// accepts. The argument is the field of the verifier that holds its `WebPkiSupportedAlgorithms`.
///
/// ```text
/// impl ServerCertVerifier for SipVerifier {
///     fn verify_server_cert(…) { … }
///
///     sbc_base::verify_signatures!(trust.algorithms);
/// }
/// ```
///
/// It is a macro so that this crate need not depend on rustls.
#[macro_export]
macro_rules! verify_signatures {
    ($($algorithms:tt)+) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.$($algorithms)+)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.$($algorithms)+)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.$($algorithms)+.supported_schemes()
        }
    };
}
