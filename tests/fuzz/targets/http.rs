//! Requests to the admin server, with and without a configured token.

use std::sync::LazyLock;
use violet::admin::access::{Token, Tokens};
use violet::admin::http::Request;

static TOKEN: LazyLock<Token> = LazyLock::new(|| Token::new("s3cret"));
/// Only its hash is compared, so the fuzzer cannot learn it.
static UNKNOWN_TOKEN: LazyLock<Token> = LazyLock::new(|| Token::new("a-token-that-is-in-no-seed"));

pub fn check(input: &[u8]) -> Option<()> {
    let received = String::from_utf8_lossy(input);
    if let Ok(request) =
        Request::parse(&received, Tokens { admin: Some(*UNKNOWN_TOKEN), metrics: Some(*TOKEN) })
    {
        let is_probe = ["/healthz", "/readyz"].contains(&request.path);
        assert!(is_probe || request.is_restricted, "authorized without the admin token");
        assert!(is_probe || Request::parse(&received, admin(*TOKEN)).is_ok(), "authorized without a token");
    }
    let [open, guarded] = [Tokens::default(), admin(*TOKEN)].map(|token| {
        let request = Request::parse(&received, token);
        if let Some(end) = received.find("\r\n\r\n") {
            assert_eq!(request, Request::parse(&received[..end + 4], token), "the body changed the result");
        }
        request
    });
    let request = open.or(guarded).ok()?;
    let method = if request.is_head { "HEAD" } else { "GET" };
    let again = format!("{method} {}?{} HTTP/1.1\r\n\r\n", request.path, request.query);
    assert_eq!(Request::parse(&again, Tokens::default()), Ok(request));
    Some(())
}

fn admin(token: Token) -> Tokens {
    Tokens { admin: Some(token), metrics: None }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let heads = [
        "HEAD /healthz HTTP/1.0",
        "GET /readyz HTTP/1.1\r\nSec-Fetch-Site: cross-site",
        "GET /profile?seconds=1&format=folded HTTP/1.1\r\nHost: [::1]:80",
        "GET /stats HTTP/1.1\r\nHost: 127.0.0.1:80\r\nSec-Fetch-Site: same-origin",
        "GET /metrics HTTP/1.1\r\nHost: node.example\r\nAuthorization: Bearer s3cret",
        "GET / HTTP/1.1\r\nHost: a.localhost\r\nAuthorization: Basic bWU6czNjcmV0",
    ];
    heads.iter().map(|head| format!("{head}\r\n\r\n").into_bytes()).collect()
}
