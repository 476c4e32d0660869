//! Refuses the input of a request that its operation does not declare in the OpenAPI document.
//!
//! A client that guesses a parameter such as `dry_run` must not get a change that it has not meant.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    body::Bytes,
    extract::{FromRequest, Request, State},
    http::{Method, StatusCode},
    middleware::{self, Next},
    response::Response,
};
use serde_json::{Map, Value, json};
use utoipa_axum::router::UtoipaMethodRouter;

use super::{
    error::{ApiError, ApiResult},
    extract::Query,
};

/// An error quotes this much of a body that is not a JSON object.
const MAX_QUOTED_CHARACTERS: usize = 60;

/// What one operation accepts.
#[derive(Default)]
struct Declared {
    /// The names of the query parameters, and whether each may be repeated.
    parameters: BTreeMap<String, bool>,
    fields: Vec<String>,
    body_description: Option<String>,
}

/// Makes the operations of one path refuse what they do not declare.
pub(super) fn refuse((schemas, paths, handlers): UtoipaMethodRouter) -> UtoipaMethodRouter {
    let document = json!({ "components": { "schemas": BTreeMap::from_iter(schemas.clone()) } });
    let mut by_method = BTreeMap::new();
    for path in paths.paths.values() {
        for (method, operation) in json!(path).as_object().into_iter().flatten() {
            by_method.insert(method.to_uppercase(), Declared::new(operation, &document));
        }
    }
    let check = middleware::from_fn_with_state(Arc::new(by_method), check_request);
    (schemas, paths, handlers.route_layer(check))
}

async fn check_request(
    State(by_method): State<Arc<BTreeMap<String, Declared>>>,
    Query(query): Query<Vec<(String, String)>>,
    request: Request,
    next: Next,
) -> ApiResult<Response> {
    let (head, body) = request.into_parts();
    // Only declared methods are routed here, except that axum answers `HEAD` like `GET`.
    let declared = match head.method {
        Method::HEAD => &by_method["GET"],
        _ => &by_method[head.method.as_str()],
    };
    declared.check_query(&query)?;

    let body = Bytes::from_request(Request::from_parts(head.clone(), body), &())
        .await
        .map_err(|rejection| declared.refusal(rejection.status(), &rejection.body_text()))?;
    declared.check_body(&body)?;
    Ok(next.run(Request::from_parts(head, body.into())).await)
}

impl Declared {
    fn new(operation: &Value, document: &Value) -> Self {
        let mut declared = Self::default();
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            if parameter["in"] == "query"
                && let Some(name) = parameter["name"].as_str()
            {
                let is_list = parameter["schema"]["type"] == "array";
                declared.parameters.insert(name.into(), is_list);
            }
        }

        let body = &operation["requestBody"];
        declared.body_description = body["description"].as_str().map(String::from);
        if let Some(reference) = body["content"]["application/json"]["schema"]["$ref"].as_str()
            && let Some(schema) = document.pointer(reference.trim_start_matches('#'))
            && let Some(fields) = schema["properties"].as_object()
        {
            declared.fields = fields.keys().cloned().collect();
        }
        declared
    }

    fn check_query(&self, query: &[(String, String)]) -> ApiResult<()> {
        for (name, _) in query {
            let fault = match self.parameters.get(name) {
                None => "is unknown",
                Some(false) if query.iter().filter(|(other, _)| other == name).count() > 1 => {
                    "is repeated"
                }
                Some(_) => continue,
            };
            let cause = format!("The query parameter `{name}` {fault}");
            return Err(self.refusal(StatusCode::BAD_REQUEST, &cause));
        }
        Ok(())
    }

    fn check_body(&self, body: &[u8]) -> ApiResult<()> {
        if body.is_empty() {
            return Ok(());
        }
        let object: Map<String, Value> = serde_json::from_slice(body).map_err(|_| {
            let text = String::from_utf8_lossy(body);
            let cause = format!("The body `{text:.MAX_QUOTED_CHARACTERS$}` is not a JSON object");
            self.refusal(StatusCode::BAD_REQUEST, &cause)
        })?;

        if let Some(name) = object.keys().find(|name| !self.fields.contains(name)) {
            let cause = format!("The field `{name}` is unknown");
            return Err(self.refusal(StatusCode::UNPROCESSABLE_ENTITY, &cause));
        }
        Ok(())
    }

    fn refusal(&self, status: StatusCode, cause: &str) -> ApiError {
        let mut detail = format!(
            "{cause}, so the request was not carried out. It accepts {}, and {}",
            describe("query parameter", self.parameters.keys()),
            describe("body field", self.fields.iter())
        );
        if let Some(description) = &self.body_description {
            detail += &format!(". {description}");
        }
        ApiError::new(status, "invalid-request", detail)
    }
}

fn describe<'a>(noun: &str, names: impl Iterator<Item = &'a String>) -> String {
    let names: Vec<String> = names.map(|name| format!("`{name}`")).collect();
    match &names[..] {
        [] => format!("no {noun}"),
        [name] => format!("the {noun} {name}"),
        _ => format!("the {noun}s {}", names.join(", ")),
    }
}
