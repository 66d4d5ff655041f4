//! Escapes untrusted text for HTML and Markdown.

/// Escapes text for an HTML element or attribute.
pub fn html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '"' => escaped += "&quot;",
            '\'' => escaped += "&#39;",
            '\n' | '\t' => escaped.push(letter),
            letter if letter.is_control() => escaped.push(' '),
            other => escaped.push(other),
        }
    }
    escaped
}

/// Escapes text for a Markdown line or table cell.
pub fn markdown(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\\' | '`' | '*' | '_' | '[' | ']' | '|' | '#' | '~' => escaped.extend(['\\', letter]),
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '&' => escaped += "&amp;",
            letter if letter.is_control() => escaped.push(' '),
            other => escaped.push(other),
        }
    }
    escaped
}

/// Makes text a Markdown code span. In a table cell, the caller must also escape `|`.
pub fn markdown_code(text: &str) -> String {
    let backticks = text.split(|letter| letter != '`').map(str::len).max().unwrap_or(0);
    let (fence, padding) = ("`".repeat(backticks + 1), if 0 < backticks { " " } else { "" });
    format!("{fence}{padding}{}{padding}{fence}", text.replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_keeps_a_meaning_of_its_own() {
        assert_eq!(html("<b a='\"'>&\u{1b}[1m"), "&lt;b a=&#39;&quot;&#39;&gt;&amp; [1m");
        assert_eq!(markdown("a|b\n*c* <d>\u{1b}"), "a\\|b \\*c\\* &lt;d&gt; ");
        assert_eq!(["<a>\n", "`a``"].map(markdown_code), ["`<a> `", "``` `a`` ```"]);
    }
}
