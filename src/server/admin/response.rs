//! HTTP/1.1 responses. Each has a length and closes its connection.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

/// The end of the year 9999, the last time that an HTTP date can express.
const UNIX_SECONDS_MAX: u64 = 253_402_300_799;

/// The body of the response to plaintext under `admin-tls=require`.
pub const TLS_REQUIRED: &str = "this port requires TLS; use https\n";
/// The header that says why a profile may mislead.
pub const WARNING_HEADER: &str = "Violet-Warning";

/// An HTTP response.
#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    pub(super) status: u16,
    pub(super) kind: &'static str,
    pub(super) body: Vec<u8>,
    /// One line, for [`WARNING_HEADER`].
    pub(super) warning: Option<String>,
    /// The body is not sent.
    pub(super) is_head: bool,
}

impl Response {
    pub(super) fn text(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, kind: "text/plain; charset=utf-8", body: body.into(), warning: None, is_head: false }
    }

    pub(super) fn write(&self, stream: &mut impl Write, now: SystemTime) -> io::Result<()> {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            401 => "Unauthorized",
            403 => "Forbidden",
            404 => "Not Found",
            405 => "Method Not Allowed",
            409 => "Conflict",
            431 => "Request Header Fields Too Large",
            503 => "Service Unavailable",
            _ => "Internal Server Error",
        };
        let more = match self.status {
            // Browsers read only the first challenge of each line.
            401 => {
                "WWW-Authenticate: Bearer realm=\"violet\"\r\nWWW-Authenticate: Basic realm=\"violet\"\r\n"
            }
            405 => "Allow: GET, HEAD\r\n",
            _ => "",
        };
        let warning =
            self.warning.as_ref().map_or(String::new(), |text| format!("{WARNING_HEADER}: {text}\r\n"));
        let head = format!(
            "HTTP/1.1 {} {reason}\r\nDate: {}\r\n{more}{warning}Content-Type: {}\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n",
            self.status,
            http_date(now),
            self.kind,
            self.body.len()
        );
        stream.write_all(head.as_bytes())?;
        if self.is_head { Ok(()) } else { stream.write_all(&self.body) }
    }
}

/// Formats a time as RFC 9110 requires: `Sun, 06 Nov 1994 08:49:37 GMT`.
fn http_date(time: SystemTime) -> String {
    const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let seconds =
        time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs().min(UNIX_SECONDS_MAX);
    // 1994-11-06T08:49:37Z
    let iso =
        humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).to_string();
    let month: usize = iso[5..7].parse().expect("RFC 3339 has a two-digit month here");
    let weekday = WEEKDAYS[(seconds / 86_400 % 7) as usize];
    format!("{weekday}, {} {} {} {} GMT", &iso[8..10], MONTHS[month - 1], &iso[..4], &iso[11..19])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_a_date_and_one_challenge_per_line() {
        let mut sent = Vec::new();
        Response::text(401, "no")
            .write(&mut sent, SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777))
            .unwrap();
        expect_test::expect![[r#"
            HTTP/1.1 401 Unauthorized
            Date: Sun, 06 Nov 1994 08:49:37 GMT
            WWW-Authenticate: Bearer realm="violet"
            WWW-Authenticate: Basic realm="violet"
            Content-Type: text/plain; charset=utf-8
            Content-Length: 2
            Connection: close

            no"#]]
        .assert_eq(&String::from_utf8(sent).unwrap().replace("\r\n", "\n"));
    }

    #[test]
    fn a_clock_out_of_range_gives_the_nearest_date() {
        let far = Duration::from_secs(UNIX_SECONDS_MAX + 1);
        assert_eq!(http_date(SystemTime::UNIX_EPOCH - far), "Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(http_date(SystemTime::UNIX_EPOCH + far), "Fri, 31 Dec 9999 23:59:59 GMT");
    }
}
