//! Names the frames of a raw profile, and writes them as a flame graph, as folded stacks or in pprof's format.

use super::objects::{PROGRAM, build_id, own_program};
use super::raw::{Place, Raw};
use super::symbols::{Symbols, symbol};
use super::{Format, Profile};
use pprof::{Frames, Report, flamegraph};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::SystemTime;

/// This function of the standard library calls a thread's own code. It and its callers are cut off.
const START_UP_END: &str = "__rust_begin_short_backtrace";

const NO_SYMBOLS: &str = "The binary has no symbols. Pass an unstripped copy to 'violet profile --binary'.";
const NO_FRAME_POINTERS: &str =
    "Most stacks are incomplete. Build Violet with RUSTFLAGS='-C force-frame-pointers=yes'.";

/// Why a raw profile could not be rendered.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum RenderError {
    #[error("{0} is not the profiled build, whose ID is {1}; pass that build with --binary")]
    OtherBuild(String, String),
    #[error("cannot draw the flame graph: {0}")]
    Draw(#[from] pprof::Error),
}

/// Sample counts by stack. A stack is its thread's name, then its frames from the outermost.
type Stacks<'a> = BTreeMap<Vec<&'a str>, u64>;

/// Renders a profile with the symbols of `program`, if any. Inlined functions are named if its debug information is
/// expected to fit `debug_memory_bytes`.
///
/// # Errors
/// [`RenderError`] if `program` is not the build that was profiled.
pub fn render(
    raw: &Raw,
    format: Format,
    program: Option<&Path>,
    debug_memory_bytes: u64,
) -> Result<Profile, RenderError> {
    if format == Format::Raw {
        return Ok(Profile { format, body: raw.to_string().into_bytes(), warning: raw.warning() });
    }
    if let Some(program) = program.filter(|program| build_id(program).as_deref() != raw.build_id()) {
        let name =
            if program == own_program() { "this program".into() } else { program.display().to_string() };
        return Err(RenderError::OtherBuild(name, raw.build_id().unwrap_or("unknown").into()));
    }
    let symbols: Vec<Symbols> = (0..raw.objects.len())
        .map(|object| {
            program.and_then(|it| read_symbols(raw, object, it, debug_memory_bytes)).unwrap_or_default()
        })
        .collect();
    render_with(raw, format, &symbols)
}

/// A library is looked up by its path on the node, and used only if its build ID matches.
fn read_symbols(raw: &Raw, index: usize, program: &Path, debug_memory_bytes: u64) -> Option<Symbols> {
    let offsets = raw.nodes.iter().filter_map(|node| match node.place {
        Place::Frame { object, offset, .. } => (object == index).then_some(offset),
        Place::Thread(_) => None,
    });
    let offsets: BTreeSet<u64> = offsets.collect();
    if index == PROGRAM {
        return Symbols::read(program, &offsets, debug_memory_bytes);
    }
    let (path, id) = (Path::new(&raw.objects[index].path), raw.objects[index].build_id.as_ref()?);
    (!offsets.is_empty() && build_id(path)? == *id).then(|| Symbols::read(path, &offsets, 0))?
}

fn render_with(raw: &Raw, format: Format, symbols: &[Symbols]) -> Result<Profile, RenderError> {
    let file_name =
        |path: &str| path.rsplit('/').next().unwrap_or(path).trim_matches(['[', ']']).replace(';', ",");
    let unknown: Vec<_> =
        raw.objects.iter().map(|object| vec![format!("[{}]", file_name(&object.path))]).collect();
    let (stacks, incomplete) =
        stacks(raw, |object, offset| symbols[object].names.get(&offset).unwrap_or(&unknown[object]));
    let warning = match (raw.warning(), symbols[PROGRAM].has_table) {
        (Some(too_few), false) => Some(format!("{too_few} {NO_SYMBOLS}")),
        (None, false) => Some(NO_SYMBOLS.to_owned()),
        (Some(too_few), true) => Some(too_few),
        (None, true) => (raw.samples() < 2 * incomplete).then(|| NO_FRAME_POINTERS.to_owned()),
    };
    let body = if format == Format::Folded {
        stacks
            .iter()
            .map(|(stack, samples)| format!("{} {samples}\n", stack.join(";")))
            .collect::<String>()
            .into()
    } else if format == Format::Pprof {
        super::pprof_format::encode(&stacks, raw.time)
    } else {
        let detail = if symbols[PROGRAM].has_inlined { "" } else { ", without inlined functions" };
        let subject = raw.subject.as_ref().map(|subject| format!(" on {subject}")).unwrap_or_default();
        flame_graph(&stacks, format!("Violet{subject}: {} samples{detail}", raw.samples()), warning.clone())?
    };
    Ok(Profile { format, body, warning })
}

/// Describes the nodes and their load, for [`Raw::subject`].
#[must_use]
pub fn subject(nodes: &[SocketAddr], requests_per_second: Option<f64>) -> String {
    let nodes = if let [node] = nodes { node.to_string() } else { format!("{} nodes", nodes.len()) };
    nodes + &requests_per_second.map(|rate| format!(" at {rate:.0} requests/s")).unwrap_or_default()
}

/// Builds a profile's symbolized stacks. Also returns how many samples were not unwound to the start of their thread.
fn stacks<'a>(raw: &'a Raw, names: impl Fn(usize, u64) -> &'a Vec<String>) -> (Stacks<'a>, u64) {
    let (mut stacks, mut incomplete) = (Stacks::new(), 0);
    for leaf in raw.nodes.iter().filter(|node| 0 < node.samples) {
        let (mut stack, mut place) = (Vec::new(), &leaf.place);
        let thread = loop {
            match place {
                Place::Thread(name) => break name,
                Place::Frame { caller, object, offset } => {
                    stack.extend(names(*object, *offset).iter().map(String::as_str));
                    place = &raw.nodes[*caller].place;
                }
            }
        };
        match stack.iter().position(|name| name.contains(START_UP_END)) {
            Some(end) => stack.truncate(end),
            None => incomplete += u64::from(leaf.samples),
        }
        stack.push(thread);
        stack.reverse();
        *stacks.entry(stack).or_default() += u64::from(leaf.samples);
    }
    (stacks, incomplete)
}

fn flame_graph(stacks: &Stacks<'_>, title: String, warning: Option<String>) -> Result<Vec<u8>, pprof::Error> {
    if stacks.is_empty() {
        // `pprof` would write nothing at all.
        let text = format!(r#"<text x="10" y="25">{}</text>"#, warning.unwrap_or_default());
        return Ok(format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"1200\" height=\"40\">{text}</svg>\n"
        )
        .into());
    }
    let mut simple = BTreeMap::<Vec<String>, u64>::new();
    stacks.iter().for_each(|(stack, samples)| {
        *simple
            .entry([vec![stack[0].to_owned()], super::names::simplify(&stack[1..])].concat())
            .or_default() += samples
    });
    let frames = |stack: &[String]| Frames {
        frames: vec![stack[1..].iter().rev().map(|name| symbol(name.as_bytes())).collect()],
        thread_name: stack[0].clone(),
        thread_id: 0,
        sample_timestamp: SystemTime::UNIX_EPOCH,
    };
    let data = simple.iter().map(|(stack, samples)| (frames(stack), *samples as isize)).collect();
    let mut options = flamegraph::Options::default();
    (options.title, options.subtitle) = (title, warning);
    let mut svg = Vec::new();
    Report { data, timing: Default::default() }.flamegraph_with_options(&mut svg, &mut options)?;
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offset 1 is `clone3`, 2 has `run` inlined into the start of a thread, and 3 is `leaf`.
    fn check(format: Format, frames: &str) -> (String, Option<String>) {
        let head = "violet-profile 1\nobject - /bin/violet\nobject - /lib/libc.so.6\nthread 0 v-worker-1\n";
        let raw = Raw::parse(&format!("{head}{frames}")).unwrap();
        let names = [
            (1, &["clone3"][..]),
            (2, &["run", "std::__rust_begin_short_backtrace", "spawn"]),
            (3, &["leaf"]),
        ];
        let names =
            names.map(|(offset, names)| (offset, names.iter().map(|name| (*name).to_owned()).collect()));
        let symbols =
            [Symbols { names: names.into(), has_inlined: true, has_table: true }, Symbols::default()];
        let profile = render_with(&raw, format, &symbols).unwrap();
        (String::from_utf8(profile.body).unwrap(), profile.warning)
    }

    #[test]
    fn thread_startup_frames_are_cut_and_unknown_frames_name_their_library() {
        let frames = "frame 0 0 0 1\nframe 0 1 0 2\nframe 150 2 0 3\nframe 30 2 1 8\nframe 20 2 1 9\n";
        let folded = "v-worker-1;run;[libc.so.6] 50\nv-worker-1;run;leaf 150\n";
        assert_eq!(check(Format::Folded, frames), (folded.to_owned(), None));
        let (svg, _) = check(Format::Svg, frames);
        assert!(svg.contains("Violet: 200 samples<") && svg.contains("leaf (150 samples, 75.00%)"), "{svg}");
    }

    #[test]
    fn missing_symbols_are_reported_however_few_the_samples() {
        for samples in [1, 1_000] {
            let text = format!("violet-profile 1\nobject - /violet\nthread 0 t\nframe {samples} 0 0 1\n");
            let profile = render_with(&Raw::parse(&text).unwrap(), Format::Folded, &[Symbols::default()]);
            assert!(profile.unwrap().warning.unwrap().ends_with(NO_SYMBOLS), "{samples}");
        }
    }

    #[test]
    fn the_flame_graph_shows_its_warning() {
        for (frames, expected) in [
            ("", "Too few samples: 0 of"),
            ("frame 12 0 0 2\n", "Too few samples: 12 of"),
            ("frame 100 0 0 2\nframe 101 0 0 3\n", "Most stacks are incomplete."),
        ] {
            let (svg, warning) = check(Format::Svg, frames);
            assert!(svg.contains(expected) && warning.unwrap().starts_with(expected), "{expected}");
        }
    }
}
