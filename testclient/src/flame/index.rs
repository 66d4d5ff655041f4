//! `index.html`: the episodes side by side, made from the folders alone.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use super::diff::{BACKWARD_FILE, FORWARD_FILE, TABLE_FILE};
use super::episodes::{self, EPISODES, Episode, Original};
use super::groups::Group;
use super::noise::{self, NOISE};
use super::record::{FLAME_FILE, Meta};
use anyhow::{Context, Result, bail};
use violet_results::escape::html as escape;
use violet_results::page::Page;
use violet_results::words::milliseconds;

const STYLE: &str = r#"
body { max-width: 94rem; }
td, th { text-align: right; white-space: nowrap; }
td:first-child, th:first-child { text-align: left; }
.pair { display: grid; grid-template-columns: 1fr 1fr; gap: 1rem; }
.pair img { width: 100%; border: 1px solid var(--rule); }
.noise { color: var(--soft); }
.warning { color: var(--bad); }
@media (max-width: 46rem) { .pair { grid-template-columns: 1fr; } }
"#;

const READING: &str = r#"<p>The largest gains come first. Each episode measures one change, with the same nodes, requests and offered rate
before and after. Frame width is CPU time. Click a graph to search and zoom. The lower pair are differential flame
graphs in nanoseconds per request: red increased and blue decreased. The first uses the after profile's widths; the
second uses the before profile's, so it shows removed frames. A change is marked as noise if the rounds of the two
sides overlap. <a href="README.md">More about these profiles.</a></p>
"#;

/// Writes the page.
///
/// # Errors
/// There are no readable episodes, or the page cannot be written.
pub fn write(out: &Path) -> Result<()> {
    let mut taken = Vec::new();
    for (index, episode) in EPISODES.iter().enumerate() {
        if let Some(pair) = Pair::read(out, index + 1, episode)? {
            taken.push(pair);
        }
    }
    if taken.is_empty() {
        bail!("{}: no episodes found; record one with flame take --episode", out.display());
    }
    taken.sort_by(|one, other| other.gain().total_cmp(&one.gain()));
    let path = out.join("index.html");
    fs::write(&path, page(&taken)).with_context(|| format!("cannot write {}", path.display()))
}

/// Both sides of an episode.
struct Pair {
    number: usize,
    episode: &'static Episode,
    before: Meta,
    after: Meta,
}

impl Pair {
    /// Reads both sides of an episode; `None` if either has not been recorded.
    fn read(out: &Path, number: usize, episode: &'static Episode) -> Result<Option<Self>> {
        let folder = |what| out.join(episodes::folder(number, episode, what));
        if !folder("before").is_dir() || !folder("after").is_dir() {
            return Ok(None);
        }
        let (before, after) = (Meta::read(&folder("before"))?, Meta::read(&folder("after"))?);
        Ok(Some(Self { number, episode, before, after }))
    }

    fn folder(&self, what: &str) -> String {
        episodes::folder(self.number, self.episode, what)
    }

    /// The relative change in CPU time per request. A negative value is a saving.
    fn change(&self) -> Option<f64> {
        let us = |meta: &Meta| meta.result.cpu_us_per_request;
        Some(us(&self.after)? / us(&self.before)? - 1.0)
    }

    /// The share of CPU time that the change saved beyond noise, or zero.
    fn gain(&self) -> f64 {
        self.change()
            .filter(|change| *change < 0.0 && self.is_comparable() && self.is_apart())
            .map_or(0.0, f64::abs)
    }

    fn is_comparable(&self) -> bool {
        self.before.result.offered_was_reached && self.after.result.offered_was_reached
    }

    /// Whether every round of one side took more than every round of the other. Otherwise they may be equal, and
    /// neither is named the winner.
    fn is_apart(&self) -> bool {
        !noise::is_noise(&noise::of_total(&self.before), &noise::of_total(&self.after))
    }

    /// Of all groups, the one whose time per request differs most.
    fn largest_group_change(&self) -> String {
        let us = |meta: &Meta, name: &str| {
            let share =
                meta.sampling.groups.iter().find(|(known, _)| known == name).map_or(0.0, |(_, share)| *share);
            share * meta.result.cpu_us_per_request.unwrap_or(0.0)
        };
        let groups = Group::ALL.map(|group| {
            let name = group.name();
            (name, us(&self.before, name), us(&self.after, name))
        });
        let size = |(_, before, after): &(&str, f64, f64)| (after - before).abs();
        let largest = groups.into_iter().max_by(|one, other| size(one).total_cmp(&size(other)));
        largest.map_or_else(String::new, |(name, before, after)| {
            format!("The largest change is in {name}: {before:.2} to {after:.2} us")
        })
    }

    /// What was measured, in a few sentences.
    fn finding(&self) -> String {
        let Some(change) = self.change() else {
            return "CPU time per request was not measured.".into();
        };
        let sampler = &self.after.sampling.sampler;
        let size = match change {
            _ if !self.is_apart() => "no difference beyond run-to-run noise".to_owned(),
            change if change < 0.0 => format!("{:.0} % less CPU time per request", -change * 100.0),
            change => format!("{:.0} % more CPU time per request", change * 100.0),
        };
        let result = format!(
            "Result ({sampler}, commit {}): {size} (by round: {} us before, {} us after). {}.",
            escape(&self.after.commit),
            rounds(&self.before),
            rounds(&self.after),
            self.largest_group_change()
        );
        match &self.episode.original {
            None => result,
            Some(Original { result: original, .. }) => {
                let verdict = match (self.is_apart(), change < 0.0) {
                    (true, true) => "agrees with",
                    (true, false) => "contradicts",
                    (false, _) => "does not reproduce",
                };
                format!(
                    "{result} This {verdict} the 2015 result, which was measured on other hardware ({original})."
                )
            }
        }
    }
}

/// The processor time per request of every round.
fn rounds(meta: &Meta) -> String {
    let times: Vec<String> = meta.result.cpu_us_rounds.iter().map(|us| format!("{us:.2}")).collect();
    times.join(" / ")
}

fn page(taken: &[Pair]) -> String {
    let mut html = format!("<h1>Flame graphs</h1>\n<p class=\"verdict\">{}</p>\n{READING}", verdict(taken));
    html += "<div class=\"wide-table\"><table>\n<tr><th>episode<th>change<th>verdict<th>CPU us/request<th>nodes<th>offered/s<th>reached/s<th>p50 ms<th>p99 ms</tr>\n";
    taken.iter().for_each(|pair| html += &table_row(pair));
    html += "</table></div>\n";
    html += &unreproduced(taken);
    taken.iter().for_each(|pair| html += &section(pair));
    Page { title: "Violet: flame graphs", style: STYLE, has_pictures: true, ..Page::default() }.with(&html)
}

/// Explains those of the 2015 steps that show no gain.
fn unreproduced(taken: &[Pair]) -> String {
    let item = |pair: &Pair| {
        let (name, why) = (pair.episode.name, escape(pair.episode.original?.difference));
        let (number, cores) = (pair.number, pair.after.machine.cores);
        Some(format!("<li><a href=\"#{name}\">{number}. {name}</a>, on {cores} cores. {why}</li>\n"))
    };
    let items: String = taken.iter().filter(|pair| pair.gain() == 0.0).filter_map(item).collect();
    if items.is_empty() {
        return items;
    }
    format!(
        "<h2>Why the steps of 2015 show no gain here</h2>\n<p>They raised the throughput of 16 clients that each wait \
         for their reply, so any shorter wait counted. An episode measures CPU time at a fixed rate, and a waiting \
         thread uses none. With few cores, threads also rarely send at the same moment.</p>\n<ul>\n{items}</ul>\n"
    )
}

/// Summarizes all episodes in one sentence.
fn verdict(taken: &[Pair]) -> String {
    let (mut less, mut more, mut same, mut unknown) = (Vec::new(), Vec::new(), 0, 0);
    for pair in taken {
        match pair.change().filter(|_| pair.is_comparable()) {
            None => unknown += 1,
            Some(_) if !pair.is_apart() => same += 1,
            Some(change) => {
                let side = if change < 0.0 { &mut less } else { &mut more };
                side.push(format!("{} {:+.0} %", pair.episode.name, change * 100.0));
            }
        }
    }
    let named = |names: &[String], what: &str| match names {
        [] => format!("0 took {what}"),
        names => format!("{} took {what} ({})", names.len(), names.join(", ")),
    };
    let (less, more) = (named(&less, "less"), named(&more, "more"));
    let unknown = if unknown == 0 { String::new() } else { format!(", {unknown} cannot be compared") };
    let all = taken.len();
    format!(
        "CPU time per request in {all} episodes: {less}, {more}, {same} made no clear difference{unknown}."
    )
}

fn table_row(pair: &Pair) -> String {
    let both = |value: &dyn Fn(&Meta) -> String| format!("{} → {}", value(&pair.before), value(&pair.after));
    let us = |meta: &Meta| meta.result.cpu_us_per_request.map_or("?".into(), |us| format!("{us:.2}"));
    let change = pair.change().map_or("?".into(), |change| format!("{:+.0} %", change * 100.0));
    let verdict = match pair.is_comparable() {
        true => noise::verdict(&noise::of_total(&pair.before), &noise::of_total(&pair.after)),
        false => "not comparable",
    };
    let class = if verdict == NOISE { " class=\"noise\"" } else { "" };
    format!(
        "<tr{class}><td><a href=\"#{name}\">{number}. {name}</a><td>{change}<td>{verdict}<td>{us}<td>{nodes}<td>{offered}<td>{reached}<td>{p50}<td>{p99}</tr>\n",
        number = pair.number,
        name = pair.episode.name,
        nodes = pair.after.load.nodes,
        offered = pair.after.load.rate_offered,
        reached = both(&|meta| format!("{:.0}", meta.result.rate_reached)),
        us = both(&us),
        p50 = both(&|meta| milliseconds(meta.result.p50_ms)),
        p99 = both(&|meta| milliseconds(meta.result.p99_ms)),
    )
}

fn section(pair: &Pair) -> String {
    let mut html = String::new();
    let Pair { number, episode, before, after } = pair;
    let settings = |meta: &Meta| match &meta.config {
        Some(config) if meta.settings.is_empty() => escape(config),
        _ => escape(&meta.settings.join(" ")),
    };
    let figure = |folder: &str, file: &str, caption: &str| {
        format!(
            "<figure><a href=\"{folder}/{file}\"><img loading=\"lazy\" alt=\"{caption}\" src=\"{folder}/{file}\"></a><figcaption>{caption}</figcaption></figure>\n"
        )
    };
    writeln!(html, "<h2 id=\"{}\">{number}. {}</h2>", episode.name, escape(episode.title))
        .and_then(|()| writeln!(html, "<p>{}</p>\n<p>{}</p>", escape(episode.look_at), pair.finding()))
        .expect("a string takes everything");
    if !pair.is_comparable() {
        html += "<p class=\"warning\">The offered rate was not reached, so the two sides did different work.</p>\n";
    }
    if let Some(warning) = noise::few_samples(before.sampling.samples.min(after.sampling.samples)) {
        html += &format!("<p class=\"warning\">{warning}</p>\n");
    }
    html += "<div class=\"pair\">\n";
    html += &figure(&pair.folder("before"), FLAME_FILE, &format!("before: {}", settings(before)));
    html += &figure(&pair.folder("after"), FLAME_FILE, &format!("after: {}", settings(after)));
    let difference = pair.folder("diff");
    let what = if pair.is_apart() { "difference" } else { "difference (the total is within noise)" };
    html += &figure(&difference, FORWARD_FILE, &format!("{what}, with frame widths from the after profile"));
    html +=
        &figure(&difference, BACKWARD_FILE, &format!("{what}, with frame widths from the before profile"));
    html +=
        &format!("</div>\n<p><a href=\"{difference}/{TABLE_FILE}\">CPU time by group and frame</a></p>\n");
    html
}
