//! Reads the records of a file for `load` and the `*-many` commands, and checks that every dump in it is complete.
//!
//! A file may hold several dumps, and hand-written lines before, between and after them.

use std::io::{BufRead, Read};

use super::{Form, Line, Record, TOO_NEW, Values, parse, parse_with};
use violet_client::members::sibling_set::SiblingSet;

/// The longest line. A 1 MiB value of control characters takes 6 MiB.
const LINE_BYTES_MAX: usize = 8 * 1024 * 1024;
const TRUNCATED: &str = "the dump is truncated: its trailer is missing";

/// Where and why reading stopped.
#[derive(Debug)]
pub struct BadLine {
    pub number: u64,
    pub reason: String,
    /// The fault is in this line alone, and reading can go on.
    pub is_skippable: bool,
}

/// A streaming reader.
pub struct Reader<R> {
    input: R,
    line: Vec<u8>,
    number: u64,
    /// Records since the last header or trailer.
    records: u64,
    expects_trailer: bool,
    is_empty: bool,
    parse: fn(&[u8]) -> Result<Line, String>,
}

impl<R: BufRead> Reader<R> {
    pub fn new(input: R) -> Self {
        Self { input, line: Vec::new(), number: 0, records: 0, expects_trailer: false, is_empty: true, parse }
    }

    /// A reader that also accepts records without a value.
    pub fn of_keys(input: R) -> Self {
        Self { parse: |line| parse_with(line, Values::Optional), ..Self::new(input) }
    }

    /// The next record with its line number; `None` at the end of a valid file.
    pub fn next_record(&mut self) -> Result<Option<(u64, Box<Record>)>, BadLine> {
        while let Some(line) = self.next_line()? {
            self.is_empty = false;
            match line {
                Line::Record(record)
                    if record.form == Form::Siblings && SiblingSet::decode(&record.value).is_none() =>
                {
                    let reason = "siblings_hex: the sibling set is corrupt; use the value as it was dumped";
                    return Err(self.bad_record(reason.into()));
                }
                Line::Record(record) => {
                    self.records += 1;
                    return Ok(Some((self.number, record)));
                }
                Line::Begin if self.expects_trailer => return Err(self.partial(TRUNCATED)),
                Line::Begin => (self.records, self.expects_trailer) = (0, true),
                Line::End { unread_partitions: unread @ 1.., .. } => {
                    return Err(self.partial(&format!(
                        "the dump is incomplete: its trailer reports {unread} unread partitions"
                    )));
                }
                Line::End { keys: Some(keys), .. } if keys != self.records => {
                    return Err(self.partial(&format!(
                        "the trailer reports {keys} keys, but the dump has {}",
                        self.records
                    )));
                }
                Line::End { .. } => (self.records, self.expects_trailer) = (0, false),
            }
        }
        if self.is_empty {
            return Err(
                self.bad_file("the input is empty; check that the command that produced it succeeded")
            );
        }
        if self.expects_trailer { Err(self.partial(TRUNCATED)) } else { Ok(None) }
    }

    /// The next line that is not blank.
    fn next_line(&mut self) -> Result<Option<Line>, BadLine> {
        loop {
            // This waits for the next call, because a line may never end.
            if LINE_BYTES_MAX < self.line.len() && !self.line.ends_with(b"\n") {
                self.input.skip_until(b'\n').map_err(|error| self.bad_file(error))?;
            }
            self.line.clear();
            self.number += 1;
            let mut limited = self.input.by_ref().take(LINE_BYTES_MAX as u64 + 1);
            if limited.read_until(b'\n', &mut self.line).map_err(|error| self.bad_file(error))? == 0 {
                return Ok(None);
            }
            if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] = self.line[..] {
                return Err(self.bad_file("the file was saved as UTF-16; save it as UTF-8"));
            }
            if self.line.starts_with(b"\x1f\x8b") {
                return Err(self.bad_file("the file is compressed; pipe it through 'gzip -dc'"));
            }
            if LINE_BYTES_MAX < self.line.len() {
                return Err(self.bad_record(format!("it is longer than {LINE_BYTES_MAX} bytes")));
            }
            let line = self.line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.line);
            if !line.trim_ascii().is_empty() {
                return match (self.parse)(line) {
                    Ok(line) => Ok(Some(line)),
                    Err(_) if line.trim_ascii().contains(&b'\r') => {
                        Err(self.bad_file("lines end with CR alone; save the file with LF or CRLF"))
                    }
                    Err(reason) if reason == TOO_NEW => Err(self.bad_file(reason)),
                    Err(reason) => Err(self.bad_record(reason)),
                };
            }
        }
    }

    /// The line counts as a record, so that the trailer still matches if it is skipped.
    fn bad_record(&mut self, reason: String) -> BadLine {
        (self.records, self.is_empty) = (self.records + 1, false);
        BadLine { number: self.number, reason, is_skippable: true }
    }

    fn bad_file(&self, reason: impl ToString) -> BadLine {
        BadLine { number: self.number, reason: reason.to_string(), is_skippable: false }
    }

    fn partial(&self, problem: &str) -> BadLine {
        self.bad_file(format!(
            "{problem}. Use a complete dump, or delete its header and any trailer line to accept this one"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "{\"violet_dump\":1}\n";
    const RECORD: &str = "{\"key\":\"a\",\"value\":\"b\"}\n";
    const TRAILER: &str = "{\"end\":true,\"keys\":1,\"unread_partitions\":0}\n";

    fn check(input: impl AsRef<[u8]>, expected: &str) {
        let (mut reader, mut records) = (Reader::new(input.as_ref()), 0);
        let result = loop {
            match reader.next_record() {
                Ok(Some(_)) => records += 1,
                Ok(None) => break format!("{records} records"),
                Err(BadLine { number, reason, .. }) => break format!("line {number}: {reason}"),
            }
        };
        assert!(result.starts_with(expected), "{result}");
    }

    #[test]
    fn complete_files_are_accepted() {
        let dump = [HEADER, RECORD, TRAILER].concat();
        check(dump.replace('\n', "\r\n\n"), "1 records");
        check(format!("\u{feff}{dump}\u{feff}{dump}{}", RECORD.trim()), "3 records");
        check([HEADER, "{\"end\":true}"].concat(), "0 records");
        check(" ".repeat(LINE_BYTES_MAX - RECORD.len()) + RECORD, "1 records");
    }

    #[test]
    fn incomplete_files_are_rejected() {
        check("", "line 1: the input is empty");
        check(["\n", HEADER, RECORD].concat(), "line 4: the dump is truncated");
        check([HEADER, RECORD, HEADER, RECORD, TRAILER].concat(), "line 3: the dump is truncated");
        check([HEADER, TRAILER].concat(), "line 2: the trailer reports 1 keys, but the dump has 0");
        check(TRAILER, "line 1: the trailer reports 1 keys");
        check([HEADER, RECORD, &TRAILER.replace('0', "9")].concat(), "line 3: the dump is incomplete");
    }

    #[test]
    fn no_record_is_skipped_silently() {
        check(r#"{"key":"a","value":"b","end":true}"#, "line 1: \"end\"");
        check(r#"{"key":"a","value":"b","violet_dump":1}"#, "line 1: \"violet_dump\"");
        check(r#"{"key":"a","value":"b","value_hex":"00"}"#, "line 1: it has more than one");
        check(r#"{"end":false}"#, "line 1: invalid trailer");
        check(r#"{"end":true,"keys":"1"}"#, "line 1: invalid trailer");
        check(r#"{"key":"a","siblings_hex":"02"}"#, "line 1: siblings_hex");
    }

    #[test]
    fn unreadable_files_name_the_cause() {
        check(b"\xff\xfe{\0", "line 1: the file was saved as UTF-16");
        check(b"\x1f\x8b\x08", "line 1: the file is compressed");
        check(RECORD.repeat(2).replace('\n', "\r"), "line 1: lines end with CR");
        check("x".repeat(LINE_BYTES_MAX + 1), "line 1: it is longer than");
    }
}
