//! `preflight`: lets the question that a browser asks before a request from another origin (CORS) past a login. It never has credentials.

use hyper::body::Body;
use hyper::header::{
    ACCESS_CONTROL_REQUEST_METHOD, ALLOW, AUTHORIZATION, COOKIE, DATE, HeaderMap, ORIGIN, UPGRADE, VARY,
};
use hyper::{Method, Request};
use orch_spec::ingress::Route;

use crate::body::Upload;
use crate::headers;

/// Whether a request passes the login of its route. One with credentials does not: the service would take them for checked.
pub(crate) fn passes_login(route: &Route, request: &Request<Upload>) -> bool {
    let headers = request.headers();
    route.preflight
        && request.method() == Method::OPTIONS
        && request.body().is_end_stream()
        && [ORIGIN, ACCESS_CONTROL_REQUEST_METHOD].iter().all(|name| headers.contains_key(name))
        && ![AUTHORIZATION, COOKIE, UPGRADE].iter().any(|name| headers.contains_key(name))
}

/// Leaves only what a browser reads in the answer. Many servers send their page whatever the method.
pub(crate) fn strip_answer(answer: &mut HeaderMap) {
    headers::remove(answer, |name| {
        !name.starts_with("access-control-") && ![VARY, ALLOW, DATE].iter().any(|kept| kept == name)
    });
}
