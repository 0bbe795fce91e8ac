//! The certificates of one side of TLS. Python judges the peer's chain; this file checks that the peer has the key.

use std::sync::Arc;

use pyo3::prelude::*;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, UnbufferedClientConnection};
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, UnbufferedServerConnection};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, SignatureAlgorithm, SignatureScheme,
};

use crate::invalid;
use crate::tls_connection::{Connection, Side};

enum Config {
    /// The first has all groups, and each further one a single group. rustls asks for a second hello if it
    /// prefers a group that the client lists without a share, as Java does with P-384. OpenSSL takes the share.
    Server(Vec<Arc<ServerConfig>>),
    Client(Arc<ClientConfig>),
}

#[pyclass(frozen, module = "rivven_raft")]
pub struct TlsSettings(Config);

#[pymethods]
impl TlsSettings {
    #[new]
    #[pyo3(signature = (pairs, *, server_side, verify = None))]
    fn new(
        pairs: Vec<(Vec<Vec<u8>>, Vec<u8>)>,
        server_side: bool,
        verify: Option<Py<PyAny>>,
    ) -> PyResult<Self> {
        // The order is OpenSSL's, so that a client gets the same suite from both.
        let cipher_suites = vec![
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
            cipher_suite::TLS13_AES_128_GCM_SHA256,
        ];
        let provider = Arc::new(CryptoProvider { cipher_suites, ..default_provider() });
        let own = Arc::new(OwnKeys::new(pairs, &provider)?);
        let algorithms = provider.signature_verification_algorithms;
        let judge = verify.map(|verify| Arc::new(Judge { verify, algorithms }));
        if !server_side {
            let mut config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(invalid)?
                .dangerous()
                .with_custom_certificate_verifier(judge.ok_or_else(|| invalid("a client needs `verify`"))?)
                .with_client_cert_resolver(own);
            config.resumption = Resumption::disabled();
            return Ok(Self(Config::Client(Arc::new(config))));
        }
        let mut configs = Vec::new();
        let single = provider.kx_groups.iter().map(|&group| vec![group]);
        for kx_groups in std::iter::once(provider.kx_groups.clone()).chain(single) {
            let provider = Arc::new(CryptoProvider { kx_groups, ..(*provider).clone() });
            let builder = ServerConfig::builder_with_provider(provider);
            let builder = builder.with_safe_default_protocol_versions().map_err(invalid)?;
            let mut config = match &judge {
                Some(judge) => builder.with_client_cert_verifier(judge.clone()),
                None => builder.with_no_client_auth(),
            }
            .with_cert_resolver(own.clone());
            config.ignore_client_order = true;
            config.send_tls13_tickets = 0;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            configs.push(Arc::new(config));
        }
        Ok(Self(Config::Server(configs)))
    }
}

impl TlsSettings {
    pub fn attempts(&self) -> usize {
        match &self.0 {
            Config::Server(configs) => configs.len(),
            Config::Client(_) => 1,
        }
    }

    pub fn connection(&self, attempt: usize) -> Result<Connection, Error> {
        Ok(Connection::new(match &self.0 {
            Config::Server(configs) => {
                Side::Server(UnbufferedServerConnection::new(configs[attempt].clone())?)
            }
            Config::Client(config) => {
                // rustls wants a name, and sends none for an address. Nothing checks it.
                let nameless = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
                Side::Client(UnbufferedClientConnection::new(config.clone(), nameless)?)
            }
        }))
    }
}

#[derive(Debug)]
struct OwnKeys(Vec<Arc<CertifiedKey>>);

impl OwnKeys {
    fn new(pairs: Vec<(Vec<Vec<u8>>, Vec<u8>)>, provider: &CryptoProvider) -> PyResult<Self> {
        let mut keys = Vec::new();
        for (chain, key) in pairs {
            let key = provider.key_provider.load_private_key(PrivatePkcs8KeyDer::from(key).into());
            let key = key.map_err(|_| invalid("rustls cannot sign with a key of this type or size"))?;
            let certified = chain.first().and_then(|own| public_key(own));
            if certified.is_none() {
                return Err(invalid("the chain does not begin with a certificate"));
            }
            if certified != key.public_key().as_deref() {
                return Err(invalid("rustls does not find the key in its certificate"));
            }
            keys.push(Arc::new(CertifiedKey::new(chain.into_iter().map(Into::into).collect(), key)));
        }
        // OpenSSL prefers the types in this order, and keeps only the last key of each.
        keys.reverse();
        keys.sort_by_key(|pair| match pair.key.algorithm() {
            SignatureAlgorithm::ECDSA => 0,
            SignatureAlgorithm::ED25519 => 1,
            _ => 2,
        });
        keys.dedup_by_key(|pair| pair.key.algorithm());
        Ok(Self(keys))
    }

    fn choose(&self, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.iter().find(|pair| pair.key.choose_scheme(schemes).is_some()).cloned()
    }
}

impl ResolvesServerCert for OwnKeys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.choose(hello.signature_schemes())
    }
}

impl ResolvesClientCert for OwnKeys {
    fn resolve(&self, _authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.choose(schemes)
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// The first DER element of `der` as a whole, its content, and what follows it.
fn element(der: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (header, size) = match *der {
        [_, size @ 0..=0x7f, ..] => (2, size.into()),
        [_, 0x81, size, ..] => (3, size.into()),
        [_, 0x82, high, low, ..] => (4, usize::from(u16::from_be_bytes([high, low]))),
        _ => return None,
    };
    let (whole, rest) = der.split_at_checked(header + size)?;
    Some((whole, &whole[header..], rest))
}

/// A certificate's SubjectPublicKeyInfo. The parser of rustls would refuse version 1, which OpenSSL accepts.
fn public_key(certificate: &[u8]) -> Option<&[u8]> {
    let mut fields = element(element(certificate)?.1)?.1;
    // Before the key come the version, if there is one, the serial number, algorithm, issuer, dates and subject.
    for _ in 0..5 + usize::from(fields.first() == Some(&0xa0)) {
        fields = element(fields)?.2;
    }
    Some(element(fields)?.0)
}

#[derive(Debug)]
struct Judge {
    verify: Py<PyAny>,
    algorithms: WebPkiSupportedAlgorithms,
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl Judge {
    fn chain(&self, own: &CertificateDer, others: &[CertificateDer]) -> Result<(), Error> {
        let chain: Vec<&[u8]> = [own].into_iter().chain(others).map(AsRef::as_ref).collect();
        let refusal = Python::attach(|py| {
            let answer = self.verify.call1(py, (chain,)).and_then(|why| why.extract::<Option<String>>(py));
            answer.unwrap_or_else(|error| Some(error.to_string()))
        });
        let Some(why) = refusal else { return Ok(()) };
        Err(CertificateError::Other(OtherError(Arc::new(std::io::Error::other(why)))).into())
    }

    fn signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Signed {
        let key = public_key(certificate).ok_or(CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }
}

/// The methods that both of rustls's verifiers have.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer, _: &DigitallySignedStruct) -> Signed {
            Err(rustls::PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            own: &CertificateDer,
            by: &DigitallySignedStruct,
        ) -> Signed {
            self.signature(message, own, by)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Judge {
    fn verify_server_cert(
        &self,
        own: &CertificateDer,
        others: &[CertificateDer],
        _name: &ServerName,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.chain(own, others).map(|()| ServerCertVerified::assertion())
    }

    signature_checks!();
}

impl ClientCertVerifier for Judge {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer,
        others: &[CertificateDer],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.chain(own, others).map(|()| ClientCertVerified::assertion())
    }

    signature_checks!();
}
