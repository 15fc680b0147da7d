//! Request routing and access checks for the HTTP status port.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use jraft_spi::GroupId;
use jraft_spi::env::MonoTime;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::groups::{Groups, Selection};
use super::health::{
    Health, check_group_readiness, check_liveness, check_readiness, check_startup, check_that_none,
};
use super::overview_page::{self, MAX_LISTED_GROUPS};
use super::{group_page, page};
use crate::service::ClusterOverview;
use crate::status::Overview;
use crate::sync::Mutex;

/// The state that all requests share.
pub(super) struct Routes {
    pub(super) groups: Arc<Groups>,
    /// Additional names that are allowed in the `Host` header.
    allowed_hosts: Mutex<Vec<String>>,
    /// Scrapes within `METRICS_TTL` reuse this text.
    cached_metrics: Mutex<Option<CachedMetrics>>,
}

struct CachedMetrics {
    rendered_at: MonoTime,
    text: String,
}

const METRICS_TTL: Duration = Duration::from_millis(100);

struct Reply {
    status: StatusCode,
    content_type: &'static str,
    body: String,
}

impl Reply {
    fn ok(content_type: &'static str, body: impl Into<String>) -> Self {
        Self { status: StatusCode::OK, content_type, body: body.into() }
    }

    /// Returns one line of plain text.
    fn error(status: StatusCode, reason: &str) -> Self {
        Self { status, content_type: TEXT, body: format!("{reason}\n") }
    }

    fn for_probe(health: Health) -> Self {
        let status =
            if health.is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        Self { status, content_type: TEXT, body: health.text }
    }
}

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";
const PROMETHEUS: &str = "text/plain; version=0.0.4";

impl Routes {
    pub(super) fn new(groups: Groups) -> Self {
        Self {
            groups: Arc::new(groups),
            allowed_hosts: Mutex::default(),
            cached_metrics: Mutex::default(),
        }
    }

    pub(super) fn allow_host(&self, host: String) {
        self.allowed_hosts.lock().push(host);
    }

    pub(super) async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        is_authorized: bool,
    ) -> Result<Response<String>, Infallible> {
        let Reply { status, content_type, body } = if is_authorized {
            self.route(&request).await
        } else {
            self.route_unauthorized(&request).await
        };
        let mut response =
            Response::new(if request.method() == Method::HEAD { String::new() } else { body });
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        for (name, value) in RESPONSE_HEADERS {
            headers.insert(name, HeaderValue::from_static(value));
        }
        Ok(response)
    }

    /// Serves a client that may not read the status. It gets only the results
    /// of health probes, without details.
    async fn route_unauthorized(self: &Arc<Self>, request: &Request<Incoming>) -> Reply {
        if !is_probe(request) {
            let reason = "a monitor's certificate is required";
            return Reply::error(StatusCode::FORBIDDEN, reason);
        }
        let reply = self.route(request).await;
        match reply.status {
            StatusCode::OK => Reply::ok(TEXT, "ok\n"),
            StatusCode::SERVICE_UNAVAILABLE => {
                Reply::error(reply.status, "not ok: details require a monitor's certificate")
            }
            _ => reply,
        }
    }

    async fn route(self: &Arc<Self>, request: &Request<Incoming>) -> Reply {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Reply::error(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported");
        }
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        if !host.is_none_or(|host| self.is_host_allowed(host)) {
            let reason =
                "host name not allowed: use the IP address, or call StatusPort::allow_host";
            return Reply::error(StatusCode::MISDIRECTED_REQUEST, reason);
        }

        let query = Query::parse(request.uri().query().unwrap_or_default());
        let runtime = &self.groups.runtime;
        match request.uri().path() {
            "/" => self.on_worker(|routes| async move { routes.page(&query).await }).await,
            "/page.css" => Reply::ok("text/css; charset=utf-8", page::STYLE),
            "/page.js" => Reply::ok("text/javascript; charset=utf-8", page::SCRIPT),
            "/metrics" => {
                self.on_worker(|routes| async move { routes.metrics(&query).await }).await
            }
            "/status.json" => {
                self.on_worker(|routes| async move { routes.json(&query).await }).await
            }
            "/livez" => Reply::for_probe(check_liveness(runtime).await),
            "/startupz" => Reply::for_probe(check_startup(runtime)),
            "/restartz" => self.on_worker(|routes| async move { routes.restart().await }).await,
            "/readyz" => match self.local_group(&query) {
                Ok(Some(group)) => Reply::for_probe(check_group_readiness(runtime, &group)),
                Ok(None) => Reply::for_probe(check_readiness(runtime)),
                Err(reply) => reply,
            },
            _ => Reply::error(
                StatusCode::NOT_FOUND,
                "not found: the paths are /, /metrics, /status.json, /livez, /readyz, /startupz and \
                 /restartz",
            ),
        }
    }

    /// Returns whether the `Host` header is allowed. The check prevents DNS rebinding, in which a
    /// malicious website resolves its own name to this host so that a visitor's browser reads from
    /// this port.
    fn is_host_allowed(&self, host: &str) -> bool {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        };
        let name = name.trim_start_matches('[').trim_end_matches(']');
        let is_host_of_local_node = || {
            let nodes = self.groups.runtime.nodes();
            nodes.iter().any(|node| node.id().endpoint().host().eq_ignore_ascii_case(name))
        };
        name.parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || self.allowed_hosts.lock().iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
            || is_host_of_local_node()
    }

    /// Builds a reply on a worker thread. Its cost grows with the number of groups, and on the
    /// event loop it would delay their heartbeats.
    async fn on_worker<F>(self: &Arc<Self>, build: impl FnOnce(Arc<Self>) -> F) -> Reply
    where
        F: Future<Output = Reply> + Send + 'static,
    {
        let (mut sender, receiver) = oneshot::channel();
        let reply = build(Arc::clone(self));
        self.groups.runtime.env().spawn_on_thread("status reply", "status", async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                reply = reply => drop(sender.send(reply)),
            }
        });
        let failed = |_| Reply::error(StatusCode::INTERNAL_SERVER_ERROR, "the worker has stopped");
        receiver.await.unwrap_or_else(failed)
    }

    /// Returns the group that the query selects, if any. Fails unless this process runs it.
    fn local_group(&self, query: &Query) -> Result<Option<GroupId>, Reply> {
        let Some(name) = query.group() else { return Ok(None) };
        match name.parse::<GroupId>() {
            Ok(group) if !self.groups.runtime.nodes_of(&group).is_empty() => Ok(Some(group)),
            _ => Err(no_such_group()),
        }
    }

    /// Returns the state of the sharded cluster, unless there is none or the query selects a group.
    async fn cluster(&self, query: &Query) -> Option<ClusterOverview> {
        let cluster = self.groups.runtime.cluster_monitor().filter(|_| query.group().is_none())?;
        Some(cluster.overview().await)
    }

    /// Checks whether any one process can be stopped without the loss of a quorum.
    async fn restart(&self) -> Reply {
        let problems = match self.groups.runtime.cluster_monitor() {
            Some(cluster) => cluster.restart_problems().await,
            None => self.groups.restart_problems().await,
        };
        Reply::for_probe(check_that_none("restart", problems))
    }

    async fn metrics(&self, query: &Query) -> Reply {
        let runtime = &self.groups.runtime;
        match self.local_group(query) {
            Ok(Some(group)) => return Reply::ok(PROMETHEUS, runtime.prometheus_text_of(&group)),
            Ok(None) => {}
            Err(reply) => return reply,
        }

        // The metrics of a cluster are read from its latest overview.
        self.cluster(query).await;
        let now = runtime.env().clock.now();
        let mut cache = self.cached_metrics.lock();
        if let Some(cached) = &*cache
            && now.since(cached.rendered_at) < METRICS_TTL
        {
            return Reply::ok(PROMETHEUS, cached.text.clone());
        }
        let text = runtime.prometheus_text();
        *cache = Some(CachedMetrics { rendered_at: now, text: text.clone() });
        Reply::ok(PROMETHEUS, text)
    }

    async fn page(&self, query: &Query) -> Reply {
        let auto_refresh = query.auto_refresh();
        if let Some(cluster) = self.cluster(query).await {
            return Reply::ok(HTML, overview_page::of_cluster(&cluster, auto_refresh));
        }
        let html = match self.groups.select(query.group()).await {
            Selection::Nothing if query.group().is_some() => {
                let body = page::no_nodes(query.group(), auto_refresh);
                return Reply { status: StatusCode::NOT_FOUND, content_type: HTML, body };
            }
            Selection::Nothing => page::no_nodes(/* group */ None, auto_refresh),
            Selection::Group(group) => {
                let health = self.groups.health(Some(&group)).await;
                let diagnoses = self.groups.diagnoses(&group);
                let history = self.groups.history(&group);
                match health.groups.first() {
                    Some(group) => {
                        group_page::render(&health, group, &diagnoses, &history, auto_refresh)
                    }
                    None => overview_page::of_groups(&health, /* search */ "", auto_refresh),
                }
            }
            Selection::AllGroups => {
                let health = self.groups.health(/* group */ None).await;
                overview_page::of_groups(&health, query.search(), auto_refresh)
            }
        };
        Reply::ok(HTML, html)
    }

    /// Returns what `jraft-admin status --json` prints, but for at most 50 groups.
    async fn json(&self, query: &Query) -> Reply {
        if let Some(cluster) = self.cluster(query).await {
            let mut body = limited_json(cluster.overview, query.search());
            body["cluster"] = cluster.details;
            return Reply::ok(JSON, format!("{body}\n"));
        }
        let group = match self.groups.select(query.group()).await {
            Selection::Nothing if query.group().is_some() => return no_such_group(),
            Selection::Nothing | Selection::AllGroups => None,
            Selection::Group(group) => Some(group),
        };
        let overview = Overview::clone(&*self.groups.health(group.as_ref()).await);
        let mut body = limited_json(overview, query.search());
        if let Some(group) = group {
            body["leader_changes"] = json!(self.groups.diagnoses(&group));
        }
        Reply::ok(JSON, format!("{body}\n"))
    }
}

/// Encodes `overview` with the first of the groups whose name contains `search`.
fn limited_json(mut overview: Overview, search: &str) -> Value {
    overview.groups.retain(|listed| listed.group.as_str().contains(search));
    overview.groups.truncate(MAX_LISTED_GROUPS);
    let of_problems = overview.problems.iter_mut().map(|problem| &mut problem.groups);
    let of_processes = overview.processes.iter_mut().map(|process| &mut process.needed_by);
    for names in of_problems.chain(of_processes) {
        names.truncate(MAX_LISTED_GROUPS);
    }
    json!(overview)
}

fn no_such_group() -> Reply {
    Reply::error(StatusCode::NOT_FOUND, "this process has no such group")
}

/// Returns whether the request is a health probe, which needs no certificate.
pub(super) fn is_probe(request: &Request<Incoming>) -> bool {
    matches!(request.uri().path(), "/livez" | "/readyz" | "/startupz")
}

/// Security headers. They make the browser block scripts and resources from other origins, even if
/// a member's name injects markup into the page.
const RESPONSE_HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; frame-ancestors 'none'; base-uri 'none'; \
         form-action 'self'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// The parameters of a request.
struct Query(BTreeMap<String, String>);

impl Query {
    fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    fn group(&self) -> Option<&str> {
        self.0.get("group").map(String::as_str)
    }

    /// Returns the text that the name of a listed group must contain.
    fn search(&self) -> &str {
        self.0.get("q").map_or("", |text| text.trim())
    }

    /// Returns whether the page should refresh itself, which `live=0` turns off.
    fn auto_refresh(&self) -> bool {
        self.0.get("live").is_none_or(|value| value != "0")
    }
}
