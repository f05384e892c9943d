//! The ingress.

use crate::routes::route::{Json, Query};
use crate::stack::ingress::{
    CertificateView, IngressUpdate, IngressView, RequestQuery, Requests, RouteView, StackRequestQuery, StackRequests,
};

routes! {
    /// The settings of the ingress.
    INGRESS: GET "/v1/ingress", () => IngressView, Read, Free, ControlPlane;
    /// Changes the settings of the ingress.
    UPDATE_INGRESS: POST "/v1/ingress", Json<IngressUpdate> => IngressView, Admin, Closed, ControlPlane;
    /// Creates the local CA, unless it exists.
    CREATE_LOCAL_AUTHORITY: POST "/v1/ingress/authority", () => IngressView, Deploy, Closed, ControlPlane;
    /// The routes of all stacks.
    INGRESS_ROUTES: GET "/v1/ingress/routes", () => Vec<RouteView>, Read, Listed("/stack"), ControlPlane;
    /// The routes of a stack, when each host has had its first order, or after 30 seconds.
    STACK_ROUTES: GET "/v1/stacks/{name}/routes", () => Vec<RouteView>, Read, Stack, ControlPlane;
    /// Orders the certificate of a host now, and waits up to 30 seconds for the outcome.
    RENEW_CERTIFICATE: POST "/v1/ingress/certificates/{name}", () => CertificateView, Deploy, Closed, ControlPlane;
    /// The latest requests of this node's proxy.
    INGRESS_REQUESTS: GET "/v1/node/requests", Query<RequestQuery> => Requests, Read, Closed, NamedNode;
    /// The latest requests for the routes of a stack, on all nodes.
    STACK_INGRESS_REQUESTS: GET "/v1/stacks/{name}/routes/requests", Query<StackRequestQuery> => StackRequests,
        Read, Stack, ControlPlane;
    /// Makes this node's proxy forget the requests of a stack. Managers call it for `down -v --erase`.
    ERASE_INGRESS_REQUESTS: DELETE "/v1/node/stacks/{name}/requests", () => (), Manager, Closed, CalledNode;
}
