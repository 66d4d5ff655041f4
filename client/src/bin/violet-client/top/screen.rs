//! The full-screen view of `top`, built on the alternate screen, a few escape sequences and raw keyboard input.
//!
//! [`Screen`] puts the terminal in raw mode and restores it on drop. Termination signals are caught for that, and then
//! re-raised. There is deliberately no mouse support or incremental redraw: a table is only a few kilobytes.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::{Instant, SystemTime};

use rustix::termios::{OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::super::report::Failure;
use super::table::{self, Line, Tone};
use super::wait_since;
use violet_cli_support::signals;
use violet_client::Client;
use violet_client::overview::{Cluster, Health, Watcher};

/// Enters the alternate screen and hides the cursor. `CLOSE` undoes both.
const OPEN: &str = "\x1b[?1049h\x1b[?25l";
const CLOSE: &str = "\x1b[0m\x1b[?25h\x1b[?1049l";
/// The columns and rows assumed if the terminal does not report its size.
const SIZE: (usize, usize) = (80, 24);
/// The timeout of a keyboard read (`VTIME`), in tenths of a second.
const KEY_WAIT: u8 = 1;
/// The number of top lines that do not scroll: the summary and the headings.
const FIXED: usize = 2;
/// Lines of recent events below the members, where there is room.
const EVENTS_SHOWN_MAX: usize = 8;

/// The controlling terminal in raw mode. Dropping it restores the previous mode.
pub struct Screen {
    terminal: File,
    before: Termios,
    /// The termination signal received; 0 if none.
    signal: Arc<AtomicUsize>,
}

/// A keyboard command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wish {
    End,
    /// Scroll the member list down or up by this many lines.
    Move(isize),
    /// Scroll the member list down or up by this many screens.
    Turn(isize),
}

impl Screen {
    /// Switches the controlling terminal to raw mode and the alternate screen; `None` if there is no terminal or it is
    /// dumb.
    pub fn open() -> Option<Self> {
        std::env::var("TERM").ok().filter(|name| name != "dumb")?;
        let terminal = File::options().read(true).write(true).open("/dev/tty").ok()?;
        let before = tcgetattr(&terminal).ok()?;
        let signal = Arc::new(AtomicUsize::new(0));
        for number in signals::heeded(&[SIGINT, SIGTERM, SIGHUP]) {
            signal_hook::flag::register_usize(number, Arc::clone(&signal), number as usize).ok()?;
        }
        let mut mode = before.clone();
        mode.make_raw();
        mode.special_codes[SpecialCodeIndex::VMIN] = 0;
        mode.special_codes[SpecialCodeIndex::VTIME] = KEY_WAIT;
        let mut screen = Self { terminal, before, signal };
        tcsetattr(&screen.terminal, OptionalActions::Flush, &mode).ok()?;
        screen.terminal.write_all(OPEN.as_bytes()).ok()?;
        Some(screen)
    }

    fn size(&self) -> (usize, usize) {
        match tcgetwinsize(&self.terminal) {
            Ok(size) if 0 < size.ws_col && 0 < size.ws_row => (size.ws_col.into(), size.ws_row.into()),
            _ => SIZE,
        }
    }

    /// Waits a moment for keys, and returns what they ask for.
    fn wish(&mut self) -> io::Result<Option<Wish>> {
        let mut keys = [0; 64];
        match self.terminal.read(&mut keys) {
            Ok(length) => Ok(wish_of(&keys[..length])),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Nothing can be done about a terminal that went away.
        let _ = self.terminal.write_all(CLOSE.as_bytes());
        let _ = tcsetattr(&self.terminal, OptionalActions::Flush, &self.before);
    }
}

/// Shows the cluster until a person or a signal ends it.
pub fn run(mut screen: Screen, client: Client, watcher: Watcher, first: Cluster) -> Result<(), Failure> {
    let mut health = watcher.health().clone();
    let (looks, seen) = mpsc::channel();
    thread::Builder::new()
        .spawn(move || look_on(client, watcher, &looks))
        .map_err(|error| Failure::Usage(format!("cannot start a thread: {error}")))?;
    let has_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let (mut cluster, mut at, mut drawn) = (first, 0, String::new());
    let signal = loop {
        let (width, height) = screen.size();
        let events = table::events(&cluster, SystemTime::now(), width);
        let lines = table::lines(&cluster, &health, width);
        let mut warnings =
            [table::mode(&health, width), table::warnings(&health, width), table::strict(&health, width)]
                .concat();
        // A short terminal keeps half of its rows for members.
        warnings.truncate(height.saturating_sub(FIXED + 1) / 2);
        let picture = picture((&lines, &warnings, &events), (width, height), &mut at, has_colours);
        if picture != drawn && screen.terminal.write_all(picture.as_bytes()).is_err() {
            break 0;
        }
        drawn = picture;
        let page = height.saturating_sub(FIXED + warnings.len() + 1).max(1) as isize;
        match screen.wish() {
            Ok(Some(Wish::End)) | Err(_) => break 0,
            Ok(Some(Wish::Move(lines))) => at = at.saturating_add_signed(lines),
            Ok(Some(Wish::Turn(pages))) => at = at.saturating_add_signed(pages * page),
            Ok(None) => {}
        }
        match screen.signal.load(Ordering::Relaxed) {
            0 => {}
            signal => break signal,
        }
        match seen.try_recv() {
            Ok(look) => (cluster, health) = look?,
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => break 0,
        }
    };
    drop(screen);
    if signal != 0 {
        // Re-raise the signal, so that the exit status shows it.
        let _ = signal_hook::low_level::emulate_default_handler(signal as i32);
    }
    Ok(())
}

/// Polls the cluster every second until the receiver is dropped.
fn look_on(
    mut client: Client,
    mut watcher: Watcher,
    looks: &mpsc::Sender<Result<(Cluster, Health), violet_client::Error>>,
) {
    let mut looked_at = Instant::now();
    loop {
        wait_since(looked_at);
        looked_at = Instant::now();
        let look = watcher.look(&mut client).map(|cluster| (cluster, watcher.health().clone()));
        if looks.send(look).is_err() {
            return;
        }
    }
}

fn wish_of(keys: &[u8]) -> Option<Wish> {
    let has = |wanted: &[u8]| keys.windows(wanted.len()).any(|part| part == wanted);
    // In raw mode Ctrl-C arrives as a byte instead of a signal.
    match () {
        () if has(b"q") || has(b"\x03") => Some(Wish::End),
        () if has(b"\x1b[A") || has(b"k") => Some(Wish::Move(-1)),
        () if has(b"\x1b[B") || has(b"j") => Some(Wish::Move(1)),
        () if has(b"\x1b[5~") => Some(Wish::Turn(-1)),
        () if has(b"\x1b[6~") || has(b" ") => Some(Wish::Turn(1)),
        () => None,
    }
}

/// Renders the screen as one string. `at` is the scroll offset of the member list, and is clamped to the valid range.
/// Events fill the remaining rows. Warnings stay below the members and do not scroll.
fn picture(
    (lines, warnings, events): (&[Line], &[Line], &[Line]),
    (width, height): (usize, usize),
    at: &mut usize,
    has_colours: bool,
) -> String {
    let (fixed, members) = lines.split_at(FIXED.min(lines.len()));
    let room = height.saturating_sub(FIXED + warnings.len() + 1);
    *at = (*at).min(members.len().saturating_sub(room));
    let shown = &members[*at..members.len().min(*at + room)];
    let help = match shown.len() < members.len() {
        true => format!("{} to {} of {}; arrows scroll, q quits", *at + 1, *at + shown.len(), members.len()),
        false => "q quits".to_owned(),
    };
    let line = |text: &str| Line { text: table::cut(text, width), tone: Tone::Plain };
    let (help, gap) = (line(&help), line(""));
    // Two lines stay empty, above the events and below them.
    let events = &events[..events.len().min(EVENTS_SHOWN_MAX).min((room - shown.len()).saturating_sub(2))];
    let gaps = if events.is_empty() { [None, None] } else { [Some(&gap), Some(&gap)] };
    let events = gaps[0].into_iter().chain(events).chain(gaps[1]);
    let lines: Vec<&Line> =
        fixed.iter().chain(shown).chain(warnings).chain(events).chain([&help]).take(height).collect();
    let mut picture = "\x1b[H".to_owned();
    for (number, line) in (1..).zip(&lines) {
        // Erase before writing: erasing after a full-width line would remove its last character.
        let is_last = number == lines.len();
        picture += if is_last { "\x1b[J" } else { "\x1b[K" };
        let style = style(line.tone, has_colours);
        picture += &if style.is_empty() { line.text.clone() } else { format!("{style}{}\x1b[0m", line.text) };
        picture += if is_last { "" } else { "\r\n" };
    }
    picture
}

fn style(tone: Tone, has_colours: bool) -> &'static str {
    match tone {
        Tone::Plain => "",
        Tone::Heading => "\x1b[1m",
        Tone::Doubtful if has_colours => "\x1b[33m",
        Tone::Bad if has_colours => "\x1b[31m",
        Tone::Doubtful | Tone::Bad => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(members: usize) -> Vec<Line> {
        let line = |text: String| Line { text, tone: Tone::Plain };
        let members = (0..members).map(|number| line(format!("m{number}")));
        [line("summary".into()), line("headings".into())].into_iter().chain(members).collect()
    }

    fn shown(members: usize, height: usize, at: &mut usize) -> String {
        let events = ["e0", "e1"].map(|text| Line { text: text.to_owned(), tone: Tone::Plain });
        picture((&lines(members), &[], &events), (80, height), at, true)
            .replace("\x1b[K", "")
            .replace("\r\n", "|")
    }

    #[test]
    fn members_move_and_the_headings_stay() {
        let mut at = 0;
        assert_eq!(shown(2, 9, &mut at), "\x1b[Hsummary|headings|m0|m1||e0|e1||\x1b[Jq quits");
        assert_eq!(shown(2, 8, &mut at), "\x1b[Hsummary|headings|m0|m1||e0||\x1b[Jq quits");
        assert_eq!(shown(2, 7, &mut at), "\x1b[Hsummary|headings|m0|m1|\x1b[Jq quits");
        at = 1;
        let middle = "\x1b[Hsummary|headings|m1|m2|\x1b[J2 to 3 of 5; arrows scroll, q quits";
        assert_eq!(shown(5, 5, &mut at), middle);
        at = 1_000;
        assert!(shown(5, 5, &mut at).contains("|m3|m4|\x1b[J4 to 5 of 5;"));
        assert_eq!(at, 3, "one key up shows the member before");
        for height in 0..4 {
            assert!(shown(5, height, &mut at).matches('|').count() <= height);
        }
    }

    #[test]
    fn warnings_stay_visible_when_members_scroll() {
        let warnings = [Line { text: "warning".to_owned(), tone: Tone::Plain }];
        let screen = picture((&lines(9), &warnings, &[]), (80, 6), &mut 3, true);
        assert_eq!(
            screen.replace("\x1b[K", "").replace("\r\n", "|"),
            "\x1b[Hsummary|headings|m3|m4|warning|\x1b[J4 to 5 of 9; arrows scroll, q quits"
        );
    }

    #[test]
    fn keys_are_wishes() {
        for (keys, wish) in [
            (&b"q"[..], Some(Wish::End)),
            (b"\x03", Some(Wish::End)),
            (b"\x1b[A", Some(Wish::Move(-1))),
            (b"\x1b[6~", Some(Wish::Turn(1))),
            (b"x", None),
            (b"", None),
        ] {
            assert_eq!(wish_of(keys), wish, "{keys:?}");
        }
    }
}
