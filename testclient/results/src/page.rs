//! The skeleton of every HTML page: its head, its Content Security Policy and the shared style sheet.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

use crate::escape;

pub(crate) const STYLE: &str = include_str!("page.css");

/// The parts of an HTML page other than its body.
#[derive(Clone, Copy, Debug, Default)]
pub struct Page<'a> {
    /// The text of the `title` element.
    pub title: &'a str,
    /// CSS that is appended to the shared style sheet.
    pub style: &'a str,
    /// Inline JavaScript; empty for most pages.
    pub script: &'a str,
    /// Whether the page may load local or same-origin images. Otherwise it loads nothing.
    pub has_pictures: bool,
}

impl Page<'_> {
    /// Renders the complete document around `body`.
    pub fn with(&self, body: &str) -> String {
        let Self { title, script, .. } = self;
        let style = format!("{STYLE}{}", self.style);
        let pictures = if self.has_pictures { "img-src 'self' file:; " } else { "" };
        // The policy blocks all other resources, and allows only this inline style and script, by their hashes.
        let policy = format!(
            "default-src 'none'; {pictures}style-src {}; script-src {}; base-uri 'none'; form-action 'none'",
            digest(&style),
            digest(script)
        );
        let script = if script.is_empty() { String::new() } else { format!("<script>{script}</script>") };
        format!(
            "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
             <meta http-equiv=\"Content-Security-Policy\" content=\"{policy}\">\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
             <meta name=\"color-scheme\" content=\"light dark\"><title>{}</title><style>{style}</style></head>\n\
             <body>{body}{script}</body></html>\n",
            escape::html(title)
        )
    }
}

/// The Content Security Policy hash source for an inline script or style.
fn digest(text: &str) -> String {
    format!("'sha256-{}'", STANDARD.encode(Sha256::digest(text.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_those_of_browsers() {
        // The example of the specification of content policies.
        assert_eq!(
            digest("alert('Hello, world.');"),
            "'sha256-qznLcsROx4GACP2dm0UCKCzCG+HiZ1guq6ZZDob/Tng='"
        );
    }
}
