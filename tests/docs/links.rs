//! Finds relative links whose file or heading does not exist. External links are not fetched.

use crate::markdown::prose;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// One `page:line: target` for each broken link in the Markdown files below `root`.
pub fn broken(root: &Path) -> Vec<String> {
    let mut broken = Vec::new();
    for page in pages(root) {
        let name = page.strip_prefix(root).expect("it is below the root").display();
        for (number, line) in prose(&fs::read_to_string(&page).expect("readable")) {
            let missing = targets(line).into_iter().filter(|target| !resolves(&page, target));
            broken.extend(missing.map(|target| format!("{name}:{number}: {target}")));
        }
    }
    broken
}

/// Skips hidden directories and build output.
pub fn pages(directory: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(directory).expect("readable").flatten() {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if name.starts_with('.') || name == "target" || path.join("CACHEDIR.TAG").exists() {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(pages(&path));
        } else if name.ends_with(".md") {
            found.insert(path);
        }
    }
    found
}

/// The targets of inline links, images, reference definitions and HTML attributes, outside code spans.
fn targets(line: &str) -> Vec<String> {
    let text: String = line.split('`').step_by(2).collect();
    let inline = ["](", "href=\"", "src=\""].into_iter().flat_map(|opening| text.split(opening).skip(1));
    let definition = text.split_once("]: ").filter(|_| text.starts_with('[') && !text.starts_with("[^"));
    inline
        .chain(definition.map(|(_, rest)| rest))
        .filter_map(|rest| rest.split([')', '"', ' ']).next())
        .filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
        .map(str::to_owned)
        .collect()
}

fn resolves(page: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    if anchor.is_empty() || path.extension().is_none_or(|extension| extension != "md") {
        return path.exists();
    }
    fs::read_to_string(path).is_ok_and(|text| anchors(&text).contains(anchor))
}

/// Heading anchors as GitHub generates them: lower case, no punctuation, duplicates numbered.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, heading) in prose(text).filter(|(_, line)| line.starts_with('#')) {
        let mut slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let (mut anchor, mut duplicates) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            duplicates += 1;
            anchor = format!("{slug}-{duplicates}");
        }
    }
    anchors
}

#[test]
fn missing_files_and_headings_are_found() {
    let directory = tempfile::tempdir().unwrap();
    let page = "# A, `b`\n# A b\n[`ok`](#a-b) [ok](a.md#a-b-1) `[code](x)` [web](https://example.org)\n\
                ```sh\n# comment [code](x)\n```\n[bad](#comment-codex) ![bad](b.png)\n[bad]: b.md\n";
    fs::write(directory.path().join("a.md"), page).unwrap();
    assert_eq!(broken(directory.path()), ["a.md:7: #comment-codex", "a.md:7: b.png", "a.md:8: b.md"]);
}
