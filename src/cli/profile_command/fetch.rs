//! The HTTP client of `violet profile`.

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use violet_cli_support::text;
use violet_server::admin::profile::{CHILD_TIME_MAX, Format, Profile, Query};
use violet_server::admin::{TLS_REQUIRED, WARNING_HEADER};
use violet_startup::tls::{self, KeyPair, PairError};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// A busy node may take this much longer than the profile itself. It may start two child processes in turn.
const HAND_OVER_TIME_MAX: Duration = CHILD_TIME_MAX.saturating_mul(3);
const METRICS_TIME_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// The largest PEM file, as on the node.
const PEM_BYTES_MAX: usize = 256 << 10;

/// Why [`Endpoint::fetch`] got no profile.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("{0}: {1}{hint}", hint = if .1.kind() == ErrorKind::ConnectionReset { "; is the node running, and is this its admin port?" } else { "" })]
    Io(SocketAddr, #[source] io::Error),
    #[error("{0}: not a Violet admin server")]
    NotHttp(SocketAddr),
    #[error("{0}: the response is truncated or larger than {mib} MiB", mib = RESPONSE_BYTES_MAX >> 20)]
    Incomplete(SocketAddr),
    #[error("{0}: a token is required; pass --admin-token-file")]
    TokenRequired(SocketAddr),
    #[error("{0}: the token in --admin-token-file was rejected")]
    TokenRejected(SocketAddr),
    #[error("{0}: the port requires TLS; pass --tls-ca-file")]
    TlsRequired(SocketAddr),
    #[error("--{flag}: {why}")]
    TlsFlag { flag: &'static str, why: String },
    /// Status 400, which a node sends before it samples.
    #[error("{admin}: {body}")]
    BadQuery { admin: SocketAddr, body: String },
    #[error("{admin}: {body}")]
    Refused { admin: SocketAddr, body: String },
}

/// The caller's side of TLS.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The CAs that may have issued the node's certificate.
    pub cas: PathBuf,
    /// The caller's certificate chain and key, if the node requires them.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name in the node's certificate, if that is not its IP address.
    pub server_name: Option<String>,
}

/// The admin port of a node.
#[derive(Debug)]
pub struct Endpoint {
    admin: SocketAddr,
    token: Option<String>,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

impl Endpoint {
    /// An endpoint without TLS.
    #[must_use]
    pub fn new(admin: SocketAddr, token: Option<String>) -> Self {
        Self { admin, token, tls: None }
    }

    /// The address of the admin port.
    #[must_use]
    pub fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// Connects to the admin port with TLS.
    ///
    /// # Errors
    /// [`FetchError::TlsFlag`] if a file or the name is unusable.
    pub fn with_tls(self, files: &TlsFiles) -> Result<Self, FetchError> {
        let bad = |flag, why| FetchError::TlsFlag { flag, why };
        let read = |flag, path: &Path| {
            text::read_bytes(path, PEM_BYTES_MAX)
                .map_err(|why| bad(flag, format!("{}: {why}", path.display())))
        };
        let pair = files.identity.as_ref().map(|(chain, key)| {
            KeyPair::parse(&read("tls-cert-file", chain)?, &read("tls-key-file", key)?).map_err(|error| {
                match error {
                    PairError::Chain(why) => bad("tls-cert-file", why),
                    PairError::Key(why) => bad("tls-key-file", why),
                }
            })
        });
        let config = tls::client_config(&read("tls-ca-file", &files.cas)?, pair.transpose()?)
            .map_err(|why| bad("tls-ca-file", why))?;
        let name = match &files.server_name {
            Some(name) => ServerName::try_from(name.clone())
                .map_err(|_| bad("tls-server-name", format!("'{name}' is not a host name or IP address")))?,
            None => self.admin.ip().into(),
        };
        Ok(Self { tls: Some((Arc::new(config), name)), ..self })
    }

    /// Takes a profile.
    ///
    /// # Errors
    /// [`FetchError`] if the node is unreachable or refuses the request.
    pub fn fetch(&self, query: &Query) -> Result<Profile, FetchError> {
        let timeout = Duration::from_secs(query.seconds) + HAND_OVER_TIME_MAX;
        let response = self.request(&format!("/profile?{}", query.text()), timeout);
        self.parse(&response.map_err(|error| FetchError::Io(self.admin, error))?, query.format)
    }

    /// The text of `/metrics`.
    ///
    /// # Errors
    /// As [`Self::fetch`].
    pub fn metrics(&self) -> Result<String, FetchError> {
        let response =
            self.request("/metrics", METRICS_TIME_MAX).map_err(|error| FetchError::Io(self.admin, error))?;
        Ok(String::from_utf8_lossy(&self.parse(&response, Format::Raw)?.body).into_owned())
    }

    fn request(&self, target: &str, timeout: Duration) -> io::Result<Vec<u8>> {
        let token =
            self.token.as_ref().map_or(String::new(), |token| format!("Authorization: Bearer {token}\r\n"));
        let request =
            format!("GET {target} HTTP/1.1\r\nHost: {}\r\n{token}Connection: close\r\n\r\n", self.admin);
        let stream = TcpStream::connect_timeout(&self.admin, CONNECT_TIME_MAX)?;
        stream.set_read_timeout(Some(timeout))?;
        let Some((config, name)) = &self.tls else { return exchange(stream, &request) };
        let connection = ClientConnection::new(Arc::clone(config), name.clone()).map_err(io::Error::other)?;
        exchange(StreamOwned::new(connection, stream), &request).map_err(|error| match error.kind() {
            ErrorKind::InvalidData => {
                io::Error::other(format!("TLS failed: {error}; check admin-tls and the --tls flags"))
            }
            _ => error,
        })
    }

    fn parse(&self, response: &[u8], format: Format) -> Result<Profile, FetchError> {
        let admin = self.admin;
        let end = response.windows(4).position(|it| it == b"\r\n\r\n").ok_or(FetchError::NotHttp(admin))?;
        let (head, body) = (String::from_utf8_lossy(&response[..end]), &response[end + 4..]);
        let header = |wanted: &str| {
            let mut fields = head.lines().filter_map(|line| line.split_once(':'));
            fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
        };
        let text = || String::from_utf8_lossy(body).trim().to_owned();
        match head.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)) {
            None => Err(FetchError::NotHttp(admin)),
            Some("200") if header("Content-Length").is_some_and(|bytes| bytes.parse() != Ok(body.len())) => {
                Err(FetchError::Incomplete(admin))
            }
            Some("200") => Ok(Profile {
                format,
                body: body.to_vec(),
                warning: header(WARNING_HEADER).map(str::to_owned),
            }),
            Some("400") if body == TLS_REQUIRED.as_bytes() => Err(FetchError::TlsRequired(admin)),
            Some("400") => Err(FetchError::BadQuery { admin, body: text() }),
            // The body of a 401 response names an HTTP header, but this caller needs the flag.
            Some("401") if self.token.is_none() => Err(FetchError::TokenRequired(admin)),
            Some("401") => Err(FetchError::TokenRejected(admin)),
            Some(_) => Err(FetchError::Refused { admin, body: text() }),
        }
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    match stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response) {
        // A proxy may close without TLS's close_notify. Content-Length reveals a truncated body.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(response),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_server::admin::access::{Token, Tokens};
    use violet_server::admin::{Admin, Options};

    #[test]
    fn a_profile_without_the_right_token_is_refused_with_the_flag() {
        let tokens = Tokens { admin: Some(Token::new("s3cret")), metrics: None };
        let loopback = "127.0.0.1:0".parse().expect("an address");
        let admin = Admin::bind(loopback, Options { tokens, ..Options::default() }).expect("it listens");
        let refusal = |token: Option<&str>| {
            let endpoint = Endpoint::new(admin.address(), token.map(str::to_owned));
            endpoint.fetch(&Query::default()).expect_err("it is refused").to_string()
        };
        assert!(refusal(None).ends_with(": a token is required; pass --admin-token-file"));
        assert!(refusal(Some("other")).ends_with(": the token in --admin-token-file was rejected"));
        admin.stop();
    }

    #[test]
    fn a_truncated_or_foreign_response_is_not_a_profile() {
        let endpoint = Endpoint::new("127.0.0.1:1".parse().unwrap(), None);
        let parse =
            |text: &str| endpoint.parse(text.as_bytes(), Format::Svg).map_err(|error| error.to_string());
        let whole = "HTTP/1.1 200 OK\r\nviolet-warning: few: 1\r\nContent-Length: 3\r\n\r\nsvg";
        assert_eq!(
            parse(whole),
            Ok(Profile { format: Format::Svg, body: "svg".into(), warning: Some("few: 1".into()) })
        );
        assert!(parse(&whole[..whole.len() - 1]).unwrap_err().contains("truncated"));
        assert_eq!(parse("ERROR\r\n\r\n").unwrap_err(), "127.0.0.1:1: not a Violet admin server");
    }
}
