//! Error messages for invalid keys and values in plans.

pub use violet_cli_support::words::instead;

/// Rewords serde's "invalid type" error in plain language. Other messages are returned unchanged.
pub fn plain(message: &str) -> String {
    let parts = message.strip_prefix("invalid type: ").and_then(|rest| rest.split_once(", expected "));
    let Some((found, expected)) = parts else { return message.to_owned() };
    let right = match expected {
        "f64" => "a number",
        "u64" | "usize" | "u16" | "u32" => "a whole number",
        "a sequence" => "a list, as in [1, 2]",
        "a string" => "a quoted string",
        "a boolean" => "true or false",
        other => other,
    };
    // "string "two"", "integer `7`", "floating point `0.5`": the value is enough.
    let value = found.find(['"', '`']).map_or(found, |at| &found[at..]);
    format!("must be {right}, not {}", value.trim_matches('`'))
}
