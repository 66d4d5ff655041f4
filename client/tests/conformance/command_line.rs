//! The adapter of the command line: one process per request.

use super::{Adapter, Setup, error_line, hex, unhex};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::Command;

pub struct CommandLine(pub Setup);

/// The fields of a single request, as `batch` takes them.
fn fields_of(words: &[&str]) -> Value {
    let names: &[&str] = match words[0] {
        "touch" => &["op", "key_hex", "ttl_ms"],
        "increment" | "decrement" => &["op", "key_hex", "delta", "initial", "ttl_ms"],
        _ => &["op", "key_hex", "value_hex", "ttl_ms", "token"],
    };
    names.iter().copied().zip(words.iter().copied()).filter(|(_, word)| *word != "none").collect()
}

fn bytes_in(object: &Value, name: &str) -> String {
    let text = object[name].as_str().map(|text| hex(text.as_bytes()));
    text.unwrap_or_else(|| object[format!("{name}_hex")].as_str().expect(name).to_owned())
}

fn line_of(verb: &str, object: &Value) -> String {
    let text = |name: &str| object[name].as_str().expect(name);
    match (text("outcome"), verb) {
        ("success", "get") => format!("value {}", bytes_in(object, "value")),
        ("success", "get_item") => {
            let ttl = object["ttl_ms"].as_u64().map_or("none".to_owned(), |ms| ms.to_string());
            format!("item {} {} {ttl}", bytes_in(object, "value"), text("token"))
        }
        ("success", "increment" | "decrement") => format!("number {}", text("value")),
        ("success", "touch" | "remove") => "done".to_owned(),
        ("success", _) => format!("stored {}", text("token")),
        ("no such key", _) => "missing".to_owned(),
        ("conflict", "add") => "exists".to_owned(),
        ("conflict", "cas") => "changed".to_owned(),
        _ => error_line(text("error")),
    }
}

fn json_lines(objects: impl Iterator<Item = Value>) -> Vec<u8> {
    objects.flat_map(|object| format!("{object}\n").into_bytes()).collect()
}

impl CommandLine {
    /// Returns the printed objects, and checks that the exit code agrees with them.
    fn run(&self, arguments: &[impl AsRef<std::ffi::OsStr>], input: &[u8]) -> Vec<Value> {
        let Setup { servers, key_file, datagram_bytes, encrypts, .. } = &self.0;
        let path = key_file.with_file_name("input");
        fs::write(&path, input).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_violet-client"));
        command.args(["--json", "--servers", servers, "--client-key-file"]).arg(key_file);
        command.args(datagram_bytes.map(|bytes| format!("--datagram-bytes={bytes}")));
        command.args(encrypts.then_some("--encrypt"));
        let output = command.args(arguments).stdin(File::open(path).unwrap()).output().unwrap();
        let objects: Vec<Value> =
            serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(Result::unwrap).collect();
        assert_eq!(
            output.status.success(),
            objects.iter().all(|it| it["outcome"] == "success"),
            "{command:?}"
        );
        objects
    }

    fn run_single(&self, words: &[&str]) -> Vec<Value> {
        let fields = fields_of(words);
        let start = match words[0] {
            "get_item" => "get --token",
            "increment" => "incr",
            "decrement" => "decr",
            "touch" if fields["ttl_ms"].is_null() => "touch --no-ttl",
            verb => verb,
        };
        let mut arguments: Vec<String> =
            start.split(' ').chain(["--key-hex", words[1]]).map(str::to_owned).collect();
        for (name, form) in
            [("delta", "%"), ("initial", "--initial=%"), ("ttl_ms", "--ttl=%ms"), ("token", "--token=%")]
        {
            arguments.extend(fields[name].as_str().map(|value| form.replace('%', value)));
        }
        self.run(&arguments, &unhex(fields["value_hex"].as_str().unwrap_or_default()))
    }
}

impl Adapter for CommandLine {
    fn call(&mut self, request: &str) -> String {
        let words: Vec<&str> = request.split(' ').map(|word| word.trim_start_matches('-')).collect();
        let (verb, operations) = (words[0], words[1..].split(|word| *word == ";"));
        let objects = match verb {
            "batch" => self.run(&["batch"], &json_lines(operations.clone().map(fields_of))),
            "get_many" | "remove_many" => {
                self.run(&[&[&verb.replace('_', "-"), "--key-hex"], &words[1..]].concat(), &[])
            }
            "set_many" => {
                let ttl = (words[1] != "none").then(|| format!("--ttl={}ms", words[1]));
                let pairs =
                    words[2..].chunks(2).map(|pair| json!({ "key_hex": pair[0], "value_hex": pair[1] }));
                self.run(&[&["set-many".to_owned()], ttl.as_slice()].concat(), &json_lines(pairs))
            }
            _ => self.run_single(&words),
        };
        let failure = objects.iter().find(|object| object["outcome"] != "success");
        let lines: Vec<String> = match (verb, failure) {
            ("set_many" | "scan", Some(failure)) => return line_of(verb, failure),
            ("set_many", None) => return "done".to_owned(),
            ("scan", None) => {
                return objects.iter().fold("keys".to_owned(), |line, it| line + " " + &bytes_in(it, "key"));
            }
            ("batch", _) => {
                operations.zip(&objects).map(|(words, object)| line_of(words[0], object)).collect()
            }
            _ => objects.iter().map(|object| line_of(verb.trim_end_matches("_many"), object)).collect(),
        };
        lines.join(" ; ")
    }
}
