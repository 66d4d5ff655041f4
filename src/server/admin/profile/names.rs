//! Makes a flame graph readable. Folded stacks keep every frame and its full name, for other tools.
//!
//! The test client compiles this file too, to compare a flame graph with folded stacks. So it imports nothing.

/// Functions that only call their argument.
const BOILERPLATE: [&str; 9] = [
    "std::panic",
    "core::panic::unwind_safe",
    "__rust_try",
    "core::ops::function",
    "core::iter::",
    "core::option::Option",
    "core::result::Result",
    "core::bool::",
    "std::thread::local::LocalKey",
];

/// A stack without boilerplate and with short names. A closure counts as its function.
pub(super) fn simplify(stack: &[&str]) -> Vec<String> {
    let frames = stack.iter().filter(|name| !BOILERPLATE.iter().any(|part| name.contains(part)));
    let mut names: Vec<String> = frames.map(|name| shorten(name)).collect();
    names.dedup();
    names
}

/// The function with its type or module.
fn shorten(name: &str) -> String {
    let segments = segments(name);
    let own =
        segments.iter().filter(|it| !it.starts_with('{')).map(|segment| match segment.strip_prefix('<') {
            // `<Type as Trait>`, `<impl Type>` or `<impl Trait for Type>`.
            Some(inner) => {
                let path = inner
                    .rsplit(" for ")
                    .next()
                    .unwrap_or(inner)
                    .trim_start_matches("impl ")
                    .trim_start_matches("&mut ");
                path.split([' ', '<', '>']).next().and_then(|path| path.rsplit("::").next()).unwrap_or(path)
            }
            None => segment.split('<').next().unwrap_or(segment),
        });
    let own: Vec<&str> = own.collect();
    own[own.len().saturating_sub(2)..].join("::")
}

/// Splits a path outside its angle brackets.
fn segments(name: &str) -> Vec<&str> {
    let mut depth = 0_usize;
    let is_separator = |letter: char| {
        depth = (depth + usize::from(letter == '<')).saturating_sub(usize::from(letter == '>'));
        depth == 0 && letter == ':'
    };
    name.split(is_separator).filter(|segment| !segment.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boilerplate_is_folded_and_paths_are_cut() {
        let stack = [
            "v-listener",
            "violet_server::data_plane::listener::Listener<P>::run",
            "std::panic::catch_unwind",
            "<core::panic::unwind_safe::AssertUnwindSafe<F> as core::ops::function::FnOnce<()>>::call_once",
            "violet_server::data_plane::listener::Listener<P>::run::{{closure}}",
            "<violet_core::node::Node as violet_server::data_plane::job::DataPlane>::handle",
            "violet_core::node::frames::<impl violet_core::node::Node>::on_frame",
            "[libc.so.6]",
        ];
        assert_eq!(
            simplify(&stack).join(";"),
            "v-listener;Listener::run;Node::handle;Node::on_frame;[libc.so.6]"
        );
    }
}
