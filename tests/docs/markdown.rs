//! Splits a Markdown page into prose and fenced code blocks.

/// How a shell block is tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Run,
    Slow,
    NotRun,
}

/// A shell block.
#[derive(Debug)]
pub struct Block {
    /// The number of its first line of code in the page.
    pub line: usize,
    pub mode: Mode,
    pub code: String,
}

fn fence(line: &str) -> Option<&str> {
    line.trim().strip_prefix("```")
}

/// The numbered lines outside code blocks.
pub fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        in_code ^= fence(line).is_some();
        !in_code && fence(line).is_none()
    })
}

/// The `sh` blocks. Other labels for shell code are errors, so that no example escapes the test.
pub fn shell_blocks(text: &str) -> Result<Vec<Block>, String> {
    let (mut blocks, mut previous) = (Vec::new(), "");
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        if let Some(language) = fence(line) {
            let body = lines.by_ref().take_while(|(_, line)| fence(line).is_none());
            let code = body.flat_map(|(_, line)| [line, "\n"]).collect();
            match language {
                "sh" => blocks.push(Block { line: number + 1, mode: mode(previous)?, code }),
                "" | "bash" | "shell" | "console" => {
                    return Err(format!("line {number}: label the block sh or text"));
                }
                _ => {}
            }
        }
        if !line.trim().is_empty() {
            previous = line.trim();
        }
    }
    Ok(blocks)
}

fn mode(line: &str) -> Result<Mode, String> {
    match line.strip_prefix("<!--").map(|comment| comment.trim_end_matches("-->").trim()) {
        None => Ok(Mode::Run),
        Some("slow") => Ok(Mode::Slow),
        Some(comment) if comment.starts_with("not run: ") => Ok(Mode::NotRun),
        Some(_) => Err(format!("unknown marker {line}; use 'slow' or 'not run: REASON'")),
    }
}

#[test]
fn a_marker_applies_to_one_block_and_must_be_valid() {
    let page = "<!-- slow -->\n```sh\na\n```\n```sh\nb\n```\n<!-- not run: root -->\n\n```sh\nc\n```\n";
    let found: Vec<_> = shell_blocks(page).unwrap().iter().map(|block| (block.line, block.mode)).collect();
    assert_eq!(found, [(3, Mode::Slow), (6, Mode::Run), (11, Mode::NotRun)]);
    assert!(shell_blocks("<!-- not run: -->\n```sh\n```").is_err());
    assert!(shell_blocks("```bash\n```").is_err());
}
