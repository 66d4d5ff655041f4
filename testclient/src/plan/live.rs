//! The live view of a running load: recent rates and latencies, counts, remaining time, fault events and the next step.
//!
//! If stderr is a terminal, the view is full-screen and redrawn a few times a second, and the terminal is restored
//! however the run ends. Otherwise it prints a plain line every few seconds, which keeps logs readable. `q` and Ctrl-C
//! stop the run, whose report is still written. Signals are not handled here: in raw mode, Ctrl-C arrives as a key
//! press.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Stderr};
use std::panic;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::execute;
use ratatui::crossterm::terminal::{
    EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Gauge, Paragraph, Sparkline};
use ratatui::{Frame, Terminal};

use violet_cli_support::text::shown;
use violet_measure::load::PhaseProgress;
use violet_results::words;

/// How often a plain line is printed.
const LINE_EVERY: Duration = Duration::from_secs(5);
/// The length of the charts' history; more than any terminal has columns.
const HISTORY_SECONDS_MAX: usize = 600;
/// How many of the latest fault events are shown.
const FAULT_EVENTS_SHOWN: usize = 2;
/// The time that one chart point covers.
const POINT_SECONDS: f64 = 1.0;

/// The state of a run that the live view displays.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scene {
    /// The name of the running phase.
    pub phase: String,
    /// The number of the current step, from 1.
    pub phase_number: usize,
    /// The number of steps in the plan.
    pub phases: usize,
    /// The phase's current counts and latencies.
    pub progress: PhaseProgress,
    /// The fault events of this phase so far, in order.
    pub event_log: Vec<String>,
    /// The last fault event before this phase.
    pub last_event: Option<String>,
    /// The name of the next step.
    pub next: Option<String>,
    /// Seconds until the whole plan is done, roughly.
    pub plan_left_seconds: Option<f64>,
}

/// What the user has requested by keyboard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Continue the run.
    GoOn,
    /// Stop the run and write its report.
    End,
}

/// The live view. Dropping it restores the terminal.
#[derive(Debug)]
pub struct Live {
    history: History,
    screen: Screen,
    wish: Wish,
}

#[derive(Debug)]
enum Screen {
    Full(Terminal<CrosstermBackend<Stderr>>),
    Lines { printed: Option<Instant> },
}

/// The chart data of the last minutes, with one point per second.
#[derive(Debug, Default)]
struct History {
    answered_per_second: VecDeque<u64>,
    p99_us: VecDeque<u64>,
    /// For each point, whether a fault event occurred in that second.
    is_marked: VecDeque<bool>,
    /// The fault events of this phase, each with the phase time in seconds at which it was first seen.
    event_log: Vec<(f64, String)>,
    /// How many entries of `event_log` are already marked in the charts.
    marked: usize,
    /// The `phase_number` of the last scene, to detect a new step.
    phase_number: usize,
    /// The counters at the start of the current point.
    since: PhaseProgress,
    /// The rates of the last complete point.
    rates: Rates,
}

/// Requests per second over one chart point.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Rates {
    offered: f64,
    answered: f64,
    good: f64,
}

/// Whether the terminal is in full-screen mode. It is global so that the panic hook can restore the terminal.
static IS_FULL_SCREEN: AtomicBool = AtomicBool::new(false);

impl Live {
    /// Enters full-screen mode if stderr is a terminal, and otherwise uses plain lines.
    pub fn start() -> Self {
        let screen = match io::stderr().is_terminal().then(full_screen) {
            Some(Ok(terminal)) => Screen::Full(terminal),
            // A terminal that cannot be drawn on can still be written to.
            Some(Err(_)) | None => Screen::Lines { printed: None },
        };
        Self { history: History::default(), screen, wish: Wish::GoOn }
    }

    /// Displays a scene, and returns whether the user has asked to stop.
    pub fn show(&mut self, scene: &Scene) -> Wish {
        let known = self.history.event_log.len();
        self.history.add(scene);
        match &mut self.screen {
            Screen::Full(terminal) => {
                // A terminal that went away must not end the run.
                let _ = terminal.draw(|frame| draw(frame, scene, &self.history));
                if is_end_asked() {
                    self.wish = Wish::End;
                }
            }
            Screen::Lines { printed } => {
                // Fault events are printed at once, without waiting for the next status line.
                for happening in self.history.event_log.iter().skip(known) {
                    eprintln!("{}", fault_event_line(scene, happening));
                }
                if printed.is_none_or(|at| LINE_EVERY <= at.elapsed()) {
                    *printed = Some(Instant::now());
                    eprintln!("{}", line(scene, &self.history.rates));
                }
            }
        }
        self.wish
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        if matches!(self.screen, Screen::Full(_)) {
            give_back();
        }
    }
}

fn full_screen() -> io::Result<Terminal<CrosstermBackend<Stderr>>> {
    enable_raw_mode()?;
    IS_FULL_SCREEN.store(true, Ordering::Relaxed);
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        // Restore the terminal first, so that the panic message is readable.
        give_back();
        before(info);
    }));
    let opened = execute!(io::stderr(), EnterAlternateScreen)
        .and_then(|()| Terminal::new(CrosstermBackend::new(io::stderr())));
    if opened.is_err() {
        give_back();
    }
    opened
}

fn give_back() {
    if IS_FULL_SCREEN.swap(false, Ordering::Relaxed) {
        // Nothing can be done about a terminal that went away.
        let _ = execute!(io::stderr(), LeaveAlternateScreen);
        let _ = disable_raw_mode();
    }
}

/// Drains the pending key presses, and returns whether one was `q` or Ctrl-C.
fn is_end_asked() -> bool {
    let mut is_asked = false;
    while event::poll(Duration::ZERO).unwrap_or(false) {
        let Ok(event) = event::read() else { break };
        is_asked |= asks_for_end(&event);
    }
    is_asked
}

fn asks_for_end(event: &Event) -> bool {
    let Event::Key(key) = event else { return false };
    let is_interrupt = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    key.kind != KeyEventKind::Release && (is_interrupt || key.code == KeyCode::Char('q'))
}

impl History {
    fn add(&mut self, scene: &Scene) {
        let progress = &scene.progress;
        if self.phase_number != scene.phase_number || progress.at_seconds < self.since.at_seconds {
            self.phase_number = scene.phase_number;
            self.since = PhaseProgress::default();
            self.event_log.clear();
            self.marked = 0;
        }
        for happening in scene.event_log.iter().skip(self.event_log.len()) {
            self.event_log.push((progress.at_seconds, happening.clone()));
        }
        let seconds = progress.at_seconds - self.since.at_seconds;
        if seconds < POINT_SECONDS {
            return;
        }
        let rate = |count: fn(&PhaseProgress) -> u64| {
            count(progress).saturating_sub(count(&self.since)) as f64 / seconds
        };
        self.rates = Rates {
            offered: rate(|progress| progress.offered),
            answered: rate(|progress| progress.answered),
            good: rate(|progress| progress.good),
        };
        self.since = *progress;
        push(&mut self.answered_per_second, self.rates.answered as u64);
        push(&mut self.p99_us, (progress.p99_ms * 1e3) as u64);
        push(&mut self.is_marked, self.marked < self.event_log.len());
        self.marked = self.event_log.len();
    }
}

fn push<T>(history: &mut VecDeque<T>, point: T) {
    if history.len() == HISTORY_SECONDS_MAX {
        history.pop_front();
    }
    history.push_back(point);
}

/// Formats a fault event as a log line.
fn fault_event_line(scene: &Scene, (seconds, what): &(f64, String)) -> String {
    format!(
        "{} ({} of {}), {}: {what}",
        scene.phase,
        scene.phase_number,
        scene.phases,
        words::seconds(*seconds)
    )
}

/// Formats the plan's remaining time.
fn in_all(seconds: f64) -> String {
    format!("about {} overall", words::about(seconds))
}

/// The state as one line of a log.
fn line(scene: &Scene, rates: &Rates) -> String {
    let progress = &scene.progress;
    let mut parts = vec![
        format!("{} ({} of {})", scene.phase, scene.phase_number, scene.phases),
        words::seconds(progress.at_seconds),
        format!("answered {} of {} offered", words::rate(rates.answered), words::rate(rates.offered)),
        format!("p50 {}", words::latency(progress.p50_ms)),
        format!("p99 {}", words::latency(progress.p99_ms)),
        format!("{} in flight", words::count(progress.in_flight as u64)),
    ];
    for (count, what) in [(progress.timed_out, "timed out"), (progress.wrong, "WRONG")] {
        if 0 < count {
            parts.push(format!("{} {what}", words::count(count)));
        }
    }
    parts.extend(progress.left_seconds.map(|left| format!("{} left", words::seconds(left))));
    parts.extend(scene.plan_left_seconds.map(in_all));
    parts.join(", ")
}

fn draw(frame: &mut Frame, scene: &Scene, history: &History) {
    let rows = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(1),
        Constraint::Length(3),
        Constraint::Fill(1),
        Constraint::Fill(1),
        Constraint::Length(3),
        Constraint::Length(1),
    ]);
    let [title, progress, counts, rate, latency, told, keys] = rows.areas(frame.area());
    let left = scene.plan_left_seconds.map_or(String::new(), |left| format!(", {}", in_all(left)));
    let place = format!("  {} of {}{left}", scene.phase_number, scene.phases);
    frame.render_widget(Line::from(vec![shown(&scene.phase).bold(), place.dim()]), title);
    draw_progress(frame, progress, &scene.progress);
    draw_counts(frame, counts, &scene.progress, &history.rates);
    let now = words::rate(history.rates.answered);
    let most = history.answered_per_second.iter().copied().max().unwrap_or(0) as f64;
    let title = format!(" answered: now {now}, max {} ", words::rate(most.max(history.rates.answered)));
    let canaries = &history.is_marked;
    draw_history(
        frame,
        rate,
        &title,
        history.answered_per_second.iter().copied(),
        canaries,
        Style::new().cyan(),
    );
    // The history does not include the current second yet.
    let most = history.p99_us.iter().copied().max().unwrap_or(0) as f64 / 1e3;
    let title = format!(
        " p99: now {}, max {} (log scale) ",
        words::latency(scene.progress.p99_ms),
        words::latency(most.max(scene.progress.p99_ms))
    );
    let logarithms =
        history.p99_us.iter().map(|&us| ((us + 1) as f64).log2() * 16.0).map(|height| height as u64);
    draw_history(frame, latency, &title, logarithms, canaries, Style::new().yellow());
    let mut lines: Vec<Line> = done(scene, history);
    lines.push(Line::from(vec!["next: ".dim(), shown(scene.next.as_deref().unwrap_or("nothing")).into()]));
    frame.render_widget(Paragraph::new(lines), told);
    frame.render_widget("q or Ctrl-C stops the run and writes its report".dim(), keys);
}

/// The lines for the latest fault events of this phase, or else for the last earlier one.
fn done<'a>(scene: &'a Scene, history: &'a History) -> Vec<Line<'a>> {
    let heading = "fault events: ";
    let from = history.event_log.len().saturating_sub(FAULT_EVENTS_SHOWN);
    let latest = &history.event_log[from..];
    if latest.is_empty() {
        let last = scene.last_event.as_deref().unwrap_or("nothing");
        return vec![Line::from(vec![heading.dim(), shown(last).into()])];
    }
    let row = |(place, (seconds, what)): (usize, &'a (f64, String))| {
        let before = if place == 0 { heading.to_owned() } else { " ".repeat(heading.len()) };
        let when = format!("at {}  ", words::seconds(*seconds));
        Line::from(vec![before.dim(), when.magenta(), shown(what).into()])
    };
    latest.iter().enumerate().map(row).collect()
}

fn draw_progress(frame: &mut Frame, area: Rect, progress: &PhaseProgress) {
    let gone = progress.at_seconds.max(0.0);
    let left = progress.left_seconds;
    let text = match left {
        Some(left) => format!("{} elapsed, {} left", words::seconds(gone), words::seconds(left)),
        None => format!("{} elapsed", words::seconds(gone)),
    };
    let share = left.map_or(0.0, |left| gone / (gone + left).max(f64::MIN_POSITIVE));
    let gauge = Gauge::default().ratio(share.clamp(0.0, 1.0)).label(text);
    frame.render_widget(gauge.gauge_style(Style::new().blue().on_black()), area);
}

fn draw_counts(frame: &mut Frame, area: Rect, progress: &PhaseProgress, rates: &Rates) {
    let pair = |name: &'static str, value: String| {
        vec![Span::from(name).dim(), Span::from(value), Span::from("   ")]
    };
    let rate = |name, per_second| pair(name, words::rate(per_second));
    let count = |name, count| pair(name, words::count(count));
    let first = [
        rate("offered ", rates.offered),
        rate("answered ", rates.answered),
        rate("good ", rates.good),
        count("in flight ", progress.in_flight as u64),
    ];
    let second = [
        pair("p50 ", words::latency(progress.p50_ms)),
        pair("p99 ", words::latency(progress.p99_ms)),
        count("answers ", progress.answered),
        count("timed out ", progress.timed_out),
    ];
    let mut lines = [first, second].map(|parts| Line::from(parts.concat())).to_vec();
    if 0 < progress.wrong {
        lines[1].push_span(Span::from(format!("{} WRONG", words::count(progress.wrong))).red().bold());
    }
    frame.render_widget(Paragraph::new(lines), area);
}

/// Draws a sparkline of the latest points that fit, and marks the seconds with fault events.
fn draw_history(
    frame: &mut Frame,
    area: Rect,
    title: &str,
    points: impl DoubleEndedIterator<Item = u64>,
    canaries: &VecDeque<bool>,
    style: Style,
) {
    let block = Block::bordered().title(title);
    let width = usize::from(block.inner(area).width);
    let mut shown: Vec<u64> = points.rev().take(width).collect();
    shown.reverse();
    let inner = block.inner(area);
    frame.render_widget(Sparkline::default().block(block).data(&shown).style(style), area);
    // The marks go on the bottom border, because a second without replies has no bar.
    let places = canaries.iter().rev().take(shown.len()).rev().zip(inner.x..);
    for (_, x) in places.filter(|(is_marked, _)| **is_marked) {
        if let Some(cell) = frame.buffer_mut().cell_mut((x, inner.bottom())) {
            cell.set_symbol("▲").set_style(Style::new().magenta());
        }
    }
}

#[cfg(test)]
mod tests {
    use ratatui::backend::TestBackend;
    use ratatui::crossterm::event::KeyEvent;

    use super::*;

    fn scene(second: u64) -> Scene {
        Scene {
            phase: "R16".to_owned(),
            phase_number: 3,
            phases: 9,
            progress: PhaseProgress {
                at_seconds: second as f64,
                left_seconds: Some(60.0 - second as f64),
                offered: 12_000 * second,
                answered: 11_000 * second,
                good: 10_000 * second,
                wrong: 2,
                timed_out: 4,
                in_flight: 37,
                answered_per_second: 11_000.0,
                p50_ms: 0.4,
                p99_ms: if second == 10 { 40.0 } else { 2.5 },
            },
            event_log: if second < 8 { Vec::new() } else { vec!["kill 127.0.0.1:4411".to_owned()] },
            last_event: Some("start 127.0.0.1:4412: done".to_owned()),
            next: Some("R32".to_owned()),
            plan_left_seconds: Some(600.0),
        }
    }

    fn history(seconds: u64) -> History {
        let mut history = History::default();
        (1..=seconds).for_each(|second| history.add(&scene(second)));
        history
    }

    fn screen(width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| draw(frame, &scene(12), &history(12))).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn the_screen_tells_what_happens_and_what_comes() {
        let screen = screen(100, 24);
        for expected in [
            "R16  3 of 9, about 10 min overall",
            "12 s elapsed, 48 s left",
            "offered 12,000 /s",
            "answered 11,000 /s",
            "good 10,000 /s",
            "in flight 37",
            "p99 2.50 ms",
            "timed out 4",
            "2 WRONG",
            "answered: now 11,000 /s, max 11,000 /s",
            "p99: now 2.50 ms, max 40.0 ms",
            "fault events: at 8.0 s  kill 127.0.0.1:4411",
            "next: R32",
            "q or Ctrl-C stops the run",
        ] {
            assert!(screen.contains(expected), "{expected} is not in\n{screen}");
        }
        assert!(screen.contains('█'), "{screen}");
        // In the eighth second, under both curves.
        assert_eq!(screen.matches("└───────▲").count(), 2, "{screen}");
    }

    #[test]
    fn what_is_done_to_the_servers_is_told_when_it_happens_and_once() {
        let mut history = History::default();
        let told: Vec<usize> = (6..=9)
            .map(|second| {
                let known = history.event_log.len();
                history.add(&scene(second));
                history.event_log.len() - known
            })
            .collect();
        assert_eq!(told, [0, 0, 1, 0]);
        assert_eq!(
            fault_event_line(&scene(8), &history.event_log[0]),
            "R16 (3 of 9), 8.0 s: kill 127.0.0.1:4411"
        );
        assert_eq!(history.is_marked, [false, false, true, false]);
        history.add(&Scene { phase_number: 4, event_log: Vec::new(), ..scene(1) });
        assert!(history.event_log.is_empty(), "another phase");
        let before = Scene { event_log: Vec::new(), ..scene(1) };
        assert_eq!(done(&before, &history)[0].to_string(), "fault events: start 127.0.0.1:4412: done");
    }

    #[test]
    fn a_small_terminal_is_no_reason_to_fail() {
        for (width, height) in [(1, 1), (20, 5), (40, 10), (300, 80)] {
            assert!(!screen(width, height).is_empty());
        }
    }

    #[test]
    fn rates_are_of_the_last_second_and_begin_anew_with_each_phase() {
        let mut history = history(5);
        assert_eq!(history.rates, Rates { offered: 12_000.0, answered: 11_000.0, good: 10_000.0 });
        let changed = |scene: Scene, at_seconds, answered| Scene {
            progress: PhaseProgress { at_seconds, answered, ..scene.progress },
            ..scene
        };
        history.add(&changed(scene(5), 5.5, 99_000_000));
        assert_eq!(history.rates.answered, 11_000.0, "half a second is no point");
        history.add(&Scene { phase_number: 4, ..changed(scene(1), 1.0, 500) });
        assert_eq!(history.rates.answered, 500.0);
        assert_eq!(history.answered_per_second.len(), 6);
        (0..2 * HISTORY_SECONDS_MAX as u64).for_each(|point| push(&mut history.p99_us, point));
        assert_eq!(history.p99_us.len(), HISTORY_SECONDS_MAX);
    }

    #[test]
    fn a_line_says_what_was_offered_beside_the_percentiles() {
        let line = line(&scene(12), &history(12).rates);
        assert_eq!(
            line,
            "R16 (3 of 9), 12 s, answered 11,000 /s of 12,000 /s offered, p50 400 µs, p99 2.50 ms, 37 in flight, \
             4 timed out, 2 WRONG, 48 s left, about 10 min overall"
        );
    }

    #[test]
    fn q_and_ctrl_c_ask_for_the_end_and_nothing_else_does() {
        let key = |code, modifiers| Event::Key(KeyEvent::new(code, modifiers));
        assert!(asks_for_end(&key(KeyCode::Char('q'), KeyModifiers::NONE)));
        assert!(asks_for_end(&key(KeyCode::Char('c'), KeyModifiers::CONTROL)));
        assert!(!asks_for_end(&key(KeyCode::Char('c'), KeyModifiers::NONE)));
        assert!(!asks_for_end(&Event::FocusLost));
    }
}
