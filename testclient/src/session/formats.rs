//! Chooses the wire formats in which `check` tests the servers.
//!
//! Many protobuf servers crash on a datagram that they cannot parse. So a raw probe goes only to Violet, and to servers
//! that do not answer in protobuf.

use std::time::Duration;

use anyhow::{Result, anyhow};
use violet_client::{Format, Operation};
use violet_measure::load::phase::format_name;
use violet_measure::wiping;

use crate::session::cluster::Cluster;
use crate::session::watch::{self, Life};
use violet_measure::report::Progress;

/// How long format detection waits for a reply. It sends at least 30 probes in that time.
const DETECTION_PATIENCE: Duration = Duration::from_secs(3);

/// How strongly a probe suggests that the servers speak a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    PortClosed,
    Silence,
    /// A reply that does not look like the format.
    AnyReply,
    /// An invalid raw reply. The format has too little structure to be sure.
    Plausible,
    /// A valid reply, or a protobuf envelope with a defect.
    Certain,
}

/// The formats to check: the one given, or else those in which a server answers. Never empty.
///
/// # Errors
/// Access control refuses this host, or no socket can be opened.
pub fn choose_formats(cluster: &Cluster, progress: &mut Progress) -> Result<Vec<Format>> {
    if let Some(format) = cluster.options.common.run.format.map(Format::from) {
        detect(cluster, format)?;
        return Ok(vec![format]);
    }
    let mut detected = Vec::new();
    for format in [Format::Protobuf, Format::Raw] {
        let evidence = detect(cluster, format)?;
        let is_foreign = format == Format::Protobuf && evidence == Evidence::Certain && !is_violet(cluster)?;
        if !cluster.watch.confirm(&cluster.live()) {
            progress.line(&format!(
                "formats: a server died during detection of the {} format; use --format to skip detection",
                format_name(format)
            ));
            return Ok(vec![format]);
        }
        if evidence == Evidence::PortClosed {
            return Ok(vec![format]);
        }
        detected.push((format, evidence));
        if is_foreign {
            break;
        }
    }
    // A server of one format may answer the other with nonsense, so only the best evidence counts.
    let best = detected.iter().map(|&(_, evidence)| evidence).max();
    detected.retain(|&(_, evidence)| Some(evidence) == best);
    progress.line(&match detected[..] {
        [(_, Evidence::Silence), ..] => "formats: no server answers in protobuf or raw".to_owned(),
        [(one, _)] => format!("formats: detected {} only; use --format to override", format_name(one)),
        _ => "formats: detected protobuf and raw".to_owned(),
    });
    Ok(detected.into_iter().map(|(format, _)| format).collect())
}

/// Probes the servers in one format. A refusal by access control is an error.
fn detect(cluster: &Cluster, format: Format) -> Result<Evidence> {
    let lives = cluster.watch.probe(&cluster.live(), format, DETECTION_PATIENCE)?;
    let evidence = lives.iter().map(|life| match life {
        Life::Answers(_) => Evidence::Certain,
        Life::Garbles(reply) if !reply.is_in_format => Evidence::AnyReply,
        Life::Garbles(_) if format == Format::Raw => Evidence::Plausible,
        Life::Garbles(_) => Evidence::Certain,
        Life::Silent => Evidence::Silence,
        Life::Closed { .. } => Evidence::PortClosed,
    });
    let evidence = evidence.max().unwrap_or(Evidence::Silence);
    watch::refusal(cluster.servers.iter().copied().zip(lives)).map_or(Ok(evidence), |why| Err(anyhow!(why)))
}

fn is_violet(cluster: &Cluster) -> Result<bool> {
    for server in cluster.live() {
        cluster.watch.sent_operation(server, Format::Protobuf, Operation::GetStats);
    }
    let counts = wiping::key_counts(&cluster.servers, Format::Protobuf)?;
    Ok(!counts.is_empty() && counts.iter().all(Option::is_some))
}
