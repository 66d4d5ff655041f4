//! The gallery: `index.html` and every picture and table that it links to, made from the recordings alone.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use violet_results::escape::html as escape;
use violet_results::page::Page;
use violet_results::words::{count, milliseconds, per_second, several};

use super::change::Change;
use super::comparison::Comparison;
use super::diff::{self, TABLE_FILE};
use super::differential::{BACKWARD_FILE, FORWARD_FILE};
use super::episodes::{self, EPISODES, Episode, Original};
use super::groups::Group;
use super::noise::NOISE;
use super::record::{FLAME_FILE, Meta};
use super::{input, picture};

const STYLE: &str = "
img { width: 100%; border: 1px solid var(--rule); }
h2[id] { margin-top: 3rem; }
li { max-width: 60rem; margin-bottom: .3rem; }
.groups { width: auto; }
.noise { color: var(--soft); }
.warning { color: var(--bad); }
";
const GUIDE: &str = include_str!("guide.html");
/// How many of the groups that changed most an episode lists.
const GROUPS_SHOWN_MAX: usize = 3;

/// Redraws the gallery in `out`, and returns the path of its page.
///
/// # Errors
/// There are no episodes, a `meta.json` is invalid, or the page cannot be written.
pub fn write(out: &Path) -> Result<PathBuf> {
    let mut entries = Vec::new();
    for episode in EPISODES {
        if let Some(pair) = Pair::read(out, episode)? {
            entries.push(pair.draw(out).unwrap_or_else(|error| {
                eprintln!("violet-testclient: warning: episode {}: {error:#}", episode.number);
                pair.unusable()
            }));
        }
    }
    ensure!(
        !entries.is_empty(),
        "{}: no episodes found; record one with flame take --episode",
        out.display()
    );
    // A reader learns most from a graph that shows a difference, so the gains come first.
    entries.sort_by_key(|entry| !entry.cpu.as_ref().is_some_and(|cpu| cpu.ratio < 1.0 && !cpu.is_noise()));
    let path = out.join("index.html");
    fs::write(&path, page(&entries)).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

/// An episode's part of the page.
struct Entry {
    name: &'static str,
    /// `None` if the sides cannot be compared.
    cpu: Option<Change>,
    row: String,
    section: String,
}

/// The recordings of an episode.
struct Pair {
    episode: &'static Episode,
    /// The folders of the sides, before and after.
    folders: [String; 2],
    metas: [Meta; 2],
}

impl Pair {
    /// Reads both sides of an episode; `None` if either has not been recorded.
    fn read(out: &Path, episode: &'static Episode) -> Result<Option<Self>> {
        let mut folders = ["before", "after"].map(|what| episodes::folder(episode, what));
        if !folders.iter().all(|folder| out.join(folder).is_dir()) {
            return Ok(None);
        }
        let mut metas = [Meta::read(&out.join(&folders[0]))?, Meta::read(&out.join(&folders[1]))?];
        // Earlier releases recorded episode 3 in the opposite direction.
        if metas[0].config.as_deref() == Some(episode.after.config) {
            folders.reverse();
            metas.reverse();
        }
        Ok(Some(Self { episode, folders, metas }))
    }

    fn diff_folder(&self) -> String {
        episodes::folder(self.episode, "diff")
    }

    /// Writes the episode's pictures and tables.
    fn draw(&self, out: &Path) -> Result<Entry> {
        let [before, after] = self.folders.each_ref().map(|folder| out.join(folder));
        picture::draw_recording(&before)?;
        picture::draw_recording(&after)?;
        let inputs = input::read_pair(&before, &after, &[])?;
        let comparison = Comparison::new(&inputs)?;
        diff::write(&comparison, &out.join(self.diff_folder()))?;
        let cpu = comparison.cpu.clone();
        let row = self.row(cpu.as_ref(), comparison.throughput.as_ref());
        Ok(Entry { name: self.episode.name, cpu, row, section: self.section(&comparison) })
    }

    fn unusable(&self) -> Entry {
        let section =
            self.heading() + "<p class=\"warning\">The sides cannot be compared. Record them again.</p>\n";
        Entry { name: self.episode.name, cpu: None, row: self.row(None, None), section }
    }

    fn heading(&self) -> String {
        format!(
            "<h2 id=\"{}\">{}. {}</h2>\n",
            self.episode.name,
            self.episode.number,
            escape(self.episode.title)
        )
    }

    fn row(&self, cpu: Option<&Change>, throughput: Option<&(String, Change)>) -> String {
        let cpu = cpu.map_or("not comparable".to_owned(), |cpu| {
            format!("{}<br>{:.1} → {:.1} us", outcome(cpu), cpu.before, cpu.after)
        });
        let throughput = throughput.map_or(String::new(), |(load, rate)| {
            let (old, new) = (per_second(rate.before), per_second(rate.after));
            format!("{}<br>{old} → {new}, {}", outcome(rate), escape(load))
        });
        let Episode { name, title, original, .. } = self.episode;
        format!(
            "<tr><td><a href=\"#{name}\">{}. {name}</a><br>{}<td class=\"figure\">{cpu}\
             <td class=\"figure\">{throughput}<td class=\"figure\">{}</tr>\n",
            self.episode.number,
            escape(title),
            original.map_or("", |original| original.result)
        )
    }

    fn section(&self, comparison: &Comparison) -> String {
        let mut html = self.heading() + &format!("<p>{}</p>\n<ul>\n", escape(self.episode.look_at));
        for finding in comparison.findings() {
            html += &format!("<li>{}</li>\n", escape(&finding));
        }
        if let Some(Original { result, difference }) = self.episode.original {
            html += &format!(
                "<li>In 2015, on other hardware: {result} requests/s at S16. {}</li>\n",
                escape(difference)
            );
        }
        html += "</ul>\n";
        html += &groups(comparison);
        let (diff, [before, after]) = (self.diff_folder(), &self.metas);
        for (what, side, meta, other, file) in [
            ("Before", &comparison.before, before, after, BACKWARD_FILE),
            ("After", &comparison.after, after, before, FORWARD_FILE),
        ] {
            for warning in side.input.warnings() {
                html += &format!("<p class=\"warning\">{what}: {}</p>\n", escape(&warning));
            }
            html += &format!(
                "<figure><a href=\"{diff}/{file}\"><img loading=\"lazy\" alt=\"{what}: flame graph\" src=\"{diff}/{file}\"></a>\
                 <figcaption>{what}: {}</figcaption></figure>\n",
                caption(meta, other)
            );
        }
        let [first, second] = &self.folders;
        html + &format!(
            "<p>{}</p>\n<p>Repeat it with <code>make flamegraph EPISODE={}</code>. See also \
             <a href=\"{diff}/{TABLE_FILE}\">all groups and frames</a>, and the plain graphs \
             <a href=\"{first}/{FLAME_FILE}\">before</a> and <a href=\"{second}/{FLAME_FILE}\">after</a>.</p>\n",
            escape(&setup(after, before)),
            self.episode.number
        )
    }
}

fn outcome(change: &Change) -> String {
    match change.verdict() {
        NOISE => "<span class=\"noise\">within noise</span>".to_owned(),
        verdict => format!("<strong>{:.0} % {verdict}</strong>", change.percent().abs()),
    }
}

/// The settings of `meta` that `other` has too, and those that it lacks.
fn split_settings(meta: &Meta, other: &Meta) -> [String; 2] {
    let settings = meta.settings.iter().map(String::as_str);
    let (shared, own): (Vec<_>, Vec<_>) = settings.partition(|own| other.settings.iter().any(|it| it == own));
    [shared.join(" "), own.join(" ")]
}

/// What distinguishes one side, and its latency.
fn caption(meta: &Meta, other: &Meta) -> String {
    let [_, own] = split_settings(meta, other);
    format!(
        "<code>{}</code>, commit {}. Latency: median {} ms, p99 {} ms.",
        escape(if own.is_empty() { meta.config.as_ref().unwrap_or(&meta.name) } else { &own }),
        escape(&meta.commit),
        milliseconds(meta.result.p50_ms),
        milliseconds(meta.result.p99_ms)
    )
}

/// What both sides share.
fn setup(meta: &Meta, other: &Meta) -> String {
    let (Meta { load, machine, sampling, .. }, [shared, _]) = (meta, split_settings(meta, other));
    format!(
        "Profiled by {} on {} at {} requests/s, in {} of {} s per side. The host had {} ({}). Other settings: {}.",
        sampling.sampler,
        several(load.nodes as u64, "node", "nodes"),
        count(load.rate_offered.into()),
        several(load.rounds as u64, "round", "rounds"),
        load.seconds,
        several(machine.cores as u64, "core", "cores"),
        machine.processor,
        if shared.is_empty() { "defaults" } else { &shared }
    )
}

/// A table of the named groups that changed most beyond noise, if there are any.
fn groups(comparison: &Comparison) -> String {
    let Comparison { before, after, .. } = comparison;
    let changed = |group: Group| {
        let [old, new] = [before, after].map(|side| side.samples_of(group));
        (comparison.verdict([old, new], [0; 2]) != NOISE)
            .then(|| (group.name(), before.cost(old), after.cost(new)))
    };
    let mut groups: Vec<_> =
        Group::ALL.into_iter().filter(|group| *group != Group::Rest).filter_map(changed).collect();
    if groups.is_empty() {
        return String::new();
    }
    groups.sort_by(|one, other| (other.2 - other.1).abs().total_cmp(&(one.2 - one.1).abs()));
    let mut html =
        "<table class=\"groups\"><tr><th>Work that changed most<th>CPU time per request</tr>\n".to_owned();
    for (name, old, new) in groups.into_iter().take(GROUPS_SHOWN_MAX) {
        html += &format!("<tr><td>{name}<td class=\"figure\">{old:.2} → {new:.2} us</tr>\n");
    }
    format!("<div class=\"wide-table\">{html}</table></div>\n")
}

fn page(entries: &[Entry]) -> String {
    let mut html = format!(
        "<h1>Flame graphs</h1>\n<p>Each <em>episode</em> changes one thing in Violet, and shows where the nodes spend \
         CPU time before and after.</p>\n<p class=\"verdict\">{}</p>\n\
         <div class=\"wide-table\"><table>\n<tr><th>Episode<th class=\"figure\">CPU time per request\
         <th class=\"figure\">Throughput, requests/s<th class=\"figure\">S16 in 2015</tr>\n",
        verdict(entries)
    );
    html.extend(entries.iter().map(|entry| entry.row.as_str()));
    html += "</table></div>\n";
    html += GUIDE;
    html.extend(entries.iter().map(|entry| entry.section.as_str()));
    Page { title: "Violet: flame graphs", style: STYLE, has_pictures: true, ..Page::default() }.with(&html)
}

/// Summarizes all episodes in one sentence.
fn verdict(entries: &[Entry]) -> String {
    let (mut less, mut more, mut same, mut unknown) = (Vec::new(), Vec::new(), 0, 0);
    for entry in entries {
        match &entry.cpu {
            None => unknown += 1,
            Some(cpu) if cpu.is_noise() => same += 1,
            Some(cpu) => {
                let side = if cpu.ratio < 1.0 { &mut less } else { &mut more };
                side.push(format!("{} {:+.0} %", entry.name, cpu.percent()));
            }
        }
    }
    let named = |names: &[String], what: &str| match names {
        [] => format!("0 took {what}"),
        names => format!("{} took {what} ({})", names.len(), names.join(", ")),
    };
    let (less, more) = (named(&less, "less"), named(&more, "more"));
    let unknown = if unknown == 0 { String::new() } else { format!(", {unknown} cannot be compared") };
    let all = several(entries.len() as u64, "episode", "episodes");
    format!("CPU time per request in {all}: {less}, {more}, {same} made no clear difference{unknown}.")
}
