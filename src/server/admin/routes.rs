//! The admin endpoints of a running node. See "Admin endpoints" in docs/monitoring.md.

use super::http::Request;
use super::profile::{Profiles, Refusal};
use super::{Response, page, prometheus};
use crate::node::Node;
use std::path::PathBuf;
use std::sync::Arc;

/// The node and the state that the endpoints keep.
#[derive(Debug)]
pub(super) struct Routes {
    node: Arc<Node>,
    pub(super) profiles: Profiles,
    overview: page::Overview,
    data: Option<PathBuf>,
}

impl Routes {
    pub(super) fn new(node: Arc<Node>, data: Option<PathBuf>) -> Self {
        Self { node, profiles: Profiles::default(), overview: page::Overview::default(), data }
    }

    pub(super) fn answer(&self, request: &Request<'_>, has_legacy_metrics: bool) -> Response {
        let Request { is_head, path, query } = *request;
        match path {
            "/metrics" => {
                let text = prometheus::text(&self.node, self.data.as_deref(), has_legacy_metrics);
                Response { kind: "text/plain; version=0.0.4", ..Response::text(200, text) }
            }
            "/" => Response { kind: "text/html; charset=utf-8", ..Response::text(200, page::HTML) },
            "/cluster.json" => {
                Response { kind: "application/json", ..Response::text(200, self.overview.json(&self.node)) }
            }
            "/stats" => Response { kind: "application/json", ..Response::text(200, self.node.stats_json()) },
            "/healthz" => Response::text(200, "ok\n"),
            "/readyz" => match self.node.unready() {
                None => Response::text(200, "ready\n"),
                Some(why) => Response::text(503, format!("{why}\n")),
            },
            // A profile whose body is not sent need not be taken.
            "/profile" if is_head => Response::text(200, ""),
            "/profile" => self.profile(query),
            _ => Response::text(
                404,
                "not found; try /, /cluster.json, /metrics, /stats, /healthz, /readyz or /profile\n",
            ),
        }
    }

    fn profile(&self, query: &str) -> Response {
        match self.profiles.take(query) {
            Ok(profile) => Response { kind: profile.kind, ..Response::text(200, profile.body) },
            Err(Refusal::BadQuery(why)) => Response::text(400, format!("{why}\n")),
            Err(Refusal::Busy) => {
                Response::text(409, "another profile is in progress; retry when it finishes\n")
            }
            Err(Refusal::Failed(why)) => Response::text(500, format!("the profiler failed: {why}\n")),
        }
    }
}
