//! JSON bodies of requests and responses. Unlike axum's type, this one shares readers and writers with the rest of the program.

use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use orch_lean::json;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

/// A body.
#[derive(Debug)]
pub struct Json<T>(pub T);

/// The status and the text for a body that cannot be read.
pub type JsonRejection = (StatusCode, String);

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Json<T> {
    type Rejection = JsonRejection;

    async fn from_request(request: Request, _: &S) -> Result<Self, JsonRejection> {
        let text = read_text(request).await?;
        json::from_str(text.get()).map(Self).map_err(|error| reject(&error, text.get()))
    }
}

/// axum checks the content type, the size and the syntax.
fn read_text(request: Request) -> BoxFuture<'static, Result<Box<RawValue>, JsonRejection>> {
    Box::pin(async {
        let read = axum::Json::from_request(request, &()).await;
        read.map(|text| text.0).map_err(|rejection| (rejection.status(), rejection.body_text()))
    })
}

fn reject(error: &serde_json::Error, text: &str) -> JsonRejection {
    let path = json::path_of(error, text);
    let why = if path.is_empty() { error.to_string() } else { format!("{path}: {error}") };
    match error.is_data() {
        true => (
            StatusCode::UNPROCESSABLE_ENTITY,
            format!("Failed to deserialize the JSON body into the target type: {why}"),
        ),
        false => (StatusCode::BAD_REQUEST, format!("Failed to parse the request body as JSON: {why}")),
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        respond(serde_json::to_vec(&self.0))
    }
}

fn respond(text: serde_json::Result<Vec<u8>>) -> Response {
    match text {
        Ok(text) => ([(CONTENT_TYPE, "application/json")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::StopRequest;

    #[tokio::test]
    async fn rejections_equal_those_of_axum() {
        let json = "application/json";
        for (kind, body) in
            [("text/plain", "[{}]"), (json, ""), (json, "[] 1"), (json, "1"), (json, r#"[{}, {"timeout": "1"}]"#)]
        {
            let request = || Request::builder().header(CONTENT_TYPE, kind).body(body.into()).unwrap();
            let theirs = axum::Json::<Vec<StopRequest>>::from_request(request(), &()).await.unwrap_err();
            let ours = Json::<Vec<StopRequest>>::from_request(request(), &()).await.unwrap_err();
            assert_eq!(ours, (theirs.status(), theirs.body_text()));
        }
    }
}
