//! Imports hosts from a CSV file, whether typed or exported from a spreadsheet.
//!
//! The columns are inventory keys. The separator is detected from the header, which may follow title lines.

use super::Machine;
use crate::inventory::Host;
use anyhow::{Context, Result, anyhow, bail};
use std::net::IpAddr;

/// The separators to try. Spreadsheets use ';' in locales with a decimal comma.
const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Columns that a header must have.
const NEEDED: [&str; 2] = ["name", "host"];
/// Lowercase cell values that mean "unknown".
const NOTHING: [&str; 5] = ["", "-", "n/a", "nan", "null"];

/// A row that is not empty.
struct Row {
    /// The line in which it begins.
    line: usize,
    cells: Vec<String>,
}

/// Parses the hosts of a CSV file. Ignored lines and columns are reported in `notes`.
pub fn machines(text: &str, notes: &mut Vec<String>) -> Result<Vec<Machine>> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // Keep the rows of only one candidate separator in memory, because the file may be large.
    let found = SEPARATORS.iter().find_map(|separator| {
        let rows = rows(&text, *separator).ok()?;
        let at = rows.iter().position(|row| NEEDED.iter().all(|column| has(row, column)))?;
        Some((rows, at))
    });
    let Some((rows, at)) = found else { return without_header(&text) };
    let header = &rows[at];
    // A line such as 'sep=;' only declares the separator for spreadsheets, so it needs no note.
    if rows[..at].iter().any(|row| !row.cells[0].starts_with("sep=")) {
        notes.push(format!("line {}: ignored the lines above this header", header.line));
    }
    let keys: Vec<String> = header.cells.iter().map(|cell| key_of(cell)).collect();
    let rows = &rows[at + 1..];
    for (column, key) in keys.iter().enumerate() {
        if !is_key(key) && rows.iter().any(|row| row.cells.get(column).is_some_and(|cell| !cell.is_empty())) {
            let (line, name) = (header.line, &header.cells[column]);
            notes.push(format!("line {line}: ignored column '{name}': not an inventory key"));
        } else if is_key(key) && keys[..column].contains(key) {
            bail!("line {}: duplicate column '{key}'; remove one", header.line);
        }
    }
    // Some spreadsheets do not write the last cells when they are empty.
    let short = rows.iter().filter(|row| row.cells.len() < keys.len());
    let short: Vec<String> = short.map(|row| row.line.to_string()).collect();
    if !short.is_empty() {
        notes.push(format!(
            "line {}: fewer cells than the header; treating the missing cells as empty",
            short.join(", ")
        ));
    }
    rows.iter().map(|row| machine(&keys, row)).collect()
}

fn has(row: &Row, column: &str) -> bool {
    row.cells.iter().any(|cell| key_of(cell) == column)
}

/// Handles a file without a valid header. An empty file has no hosts; otherwise the error names a column that the most
/// header-like line lacks.
fn without_header(text: &str) -> Result<Vec<Machine>> {
    let mut nearest = None;
    for separator in SEPARATORS {
        let rows = rows(text, separator)?;
        let like = rows.iter().find_map(|row| {
            let missing = NEEDED.iter().find(|column| !has(row, column))?;
            NEEDED.iter().any(|column| has(row, column)).then_some((row.line, *missing))
        });
        nearest = like.or(nearest).or(rows.first().map(|row| (row.line, "name")));
    }
    nearest.map_or(Ok(Vec::new()), |(line, missing)| {
        bail!("line {line}: missing column '{missing}'; expected a header such as name,host,user,site,region")
    })
}

/// Normalizes a header cell to an inventory key: `SSH port` becomes `ssh_port`.
fn key_of(cell: &str) -> String {
    cell.to_lowercase().replace([' ', '-'], "_")
}

/// Splits CSV text into non-empty rows. A quoted cell may contain separators, newlines, and `""` for a literal quote.
fn rows(text: &str, separator: char) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let (mut line, mut row) = (1, Row { line: 1, cells: vec![String::new()] });
    let mut quoted_since = None;
    let mut chars = text.chars().chain(['\n']).peekable();
    while let Some(c) = chars.next() {
        let is_first = row.cells.len() == 1;
        let cell = row.cells.last_mut().expect("it begins with one and only grows");
        let is_empty = cell.trim().is_empty();
        match c {
            '\n' if quoted_since.is_some() && chars.peek().is_some() => cell.push(' '),
            '\n' => {
                let cells = row.cells.iter().map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
                if cells.iter().any(|cell| !cell.is_empty()) {
                    rows.push(Row { line: row.line, cells });
                }
                row = Row { line: line + 1, cells: vec![String::new()] };
            }
            '"' if quoted_since.is_some() && chars.peek() == Some(&'"') => cell.extend(chars.next()),
            '"' if quoted_since.is_some() => quoted_since = None,
            '"' if is_empty => quoted_since = Some(line),
            // A comment; but a column may be called '#'.
            '#' if is_first && is_empty && quoted_since.is_none() && chars.peek() != Some(&separator) => {
                while chars.next_if(|c| *c != '\n').is_some() {}
            }
            c if c == separator && quoted_since.is_none() => row.cells.push(String::new()),
            c => cell.push(c),
        }
        line += usize::from(c == '\n');
    }
    match quoted_since {
        Some(line) => bail!("line {line}: unclosed quote; use \"…\", and \"\" for a literal quote"),
        None => Ok(rows),
    }
}

fn machine(keys: &[String], row: &Row) -> Result<Machine> {
    let Row { line, cells } = row;
    let cell_of = |key: &str| keys.iter().position(|known| known == key).and_then(|at| cells.get(at));
    let is_complete = NEEDED.iter().all(|column| cell_of(column).is_some());
    if !is_complete || cells.iter().skip(keys.len()).any(|cell| !cell.is_empty()) {
        bail!("line {line}: {} cells; the header has {}", cells.len(), keys.len());
    }
    let mut host = Host::new("", "");
    let is_known = |cell: &str| !NOTHING.contains(&cell.to_lowercase().as_str());
    for (key, cell) in keys.iter().zip(cells).filter(|(_, cell)| is_known(cell)) {
        set(&mut host, key, cell).with_context(|| format!("line {line}: {key}"))?;
    }
    Ok(if host.host.is_empty() { Err(format!("line {line}: '{}'", host.name)) } else { Ok(host) })
}

fn is_key(name: &str) -> bool {
    !matches!(set(&mut Host::new("", ""), name, ""), Ok(false))
}

/// Normalizes an integer cell. Some programs write `22.0` in columns with gaps, and spreadsheets `1.6E+04` in narrow ones.
fn plain_number(cell: &str) -> String {
    let digits = cell.strip_suffix(".0").or_else(|| cell.strip_suffix(",0")).unwrap_or(cell);
    let scientific = || digits.contains(['e', 'E']).then(|| digits.parse::<f64>().ok())?;
    match scientific() {
        Some(value) if value.fract() == 0.0 => value.to_string(),
        _ => digits.to_owned(),
    }
}

/// Sets a key; `false` if an inventory has none of that name.
fn set(host: &mut Host, key: &str, cell: &str) -> Result<bool> {
    let wrong = |right: &str| anyhow!("'{cell}' is not allowed; expected {right}");
    let number = plain_number(cell);
    let port = || number.parse::<u16>().map_err(|_| wrong("a port, 1 to 65535"));
    let address = || cell.parse::<IpAddr>().map_err(|_| wrong("an IP address"));
    let owned = || Some(cell.to_owned());
    let list = || {
        let words = cell.split(';').map(str::trim).filter(|word| !word.is_empty());
        words.map(str::to_owned).collect::<Vec<_>>()
    };
    match key {
        "name" => cell.clone_into(&mut host.name),
        // Accept `user@host`, as ssh does.
        "host" => match cell.split_once('@') {
            Some((user, address)) => {
                host.user.get_or_insert_with(|| user.to_owned());
                address.clone_into(&mut host.host);
            }
            None => cell.clone_into(&mut host.host),
        },
        "user" => host.user = owned(),
        "ssh_port" => host.ssh_port = Some(port()?),
        "identity" => host.identity = Some(cell.into()),
        "ssh_options" => host.ssh_options = list(),
        "dir" => cell.clone_into(&mut host.dir),
        "node_address" => host.node_address = Some(address()?),
        "node_listen" => host.node_listen = Some(address()?),
        "node_port" => host.node_port = port()?,
        "site" => host.site = owned(),
        "region" => host.region = owned(),
        "provider" => host.provider = owned(),
        "labels" => host.labels = list(),
        "cores" => host.cores = Some(number.parse().map_err(|_| wrong("a whole number"))?),
        "memory_mib" => host.memory_mib = Some(number.parse().map_err(|_| wrong("a whole number"))?),
        _ => return Ok(false),
    }
    Ok(true)
}
