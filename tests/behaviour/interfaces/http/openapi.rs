//! The OpenAPI document says enough to generate a typed client.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::get;
use crate::support::{serve_new_inbox, shards::Shards};

/// The fields of an object. Any other value has none.
fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The items of an array. Any other value has none.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

struct Document(Value);

impl Document {
    /// The plain schemas of which a schema consists, through references, unions and intersections.
    fn parts<'a>(&'a self, schema: &'a Value) -> Vec<&'a Value> {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.parts(self.0.pointer(&reference[1..]).expect(reference));
        }
        match schema.get("allOf").or(schema.get("oneOf")) {
            Some(list) => items(list).flat_map(|part| self.parts(part)).collect(),
            None => vec![schema],
        }
    }

    fn assert_typed(&self, schema: &Value, place: &str) {
        for part in self.parts(schema) {
            let types = part.get("type").expect(place).to_string();
            if types.contains("array") {
                self.assert_typed(&part["items"], place);
            }
            // The columns of a message's row are the user's own, and can have any type.
            let is_map = types.contains("object") && entries(&part["properties"]).count() == 0;
            if is_map && !place.ends_with(".row") {
                self.assert_typed(&part["additionalProperties"], place);
            }
            for (name, field) in entries(&part["properties"]) {
                self.assert_typed(field, &format!("{place}.{name}"));
            }
        }
    }

    fn assert_typed_body(&self, body: &Value, place: &str) {
        assert!(entries(&body["content"]).count() > 0, "{place} has no body");
        for (_, content) in entries(&body["content"]) {
            self.assert_typed(&content["schema"], place);
        }
    }

    fn assert_typed_operation(&self, operation: &Value, place: &str) {
        for parameter in items(&operation["parameters"]) {
            self.assert_typed(&parameter["schema"], place);
        }
        if let Some(body) = operation.get("requestBody") {
            self.assert_typed_body(body, place);
        }

        let responses = &operation["responses"];
        let has_success = entries(responses).any(|(code, _)| code.starts_with('2'));
        assert!(has_success, "{place}");
        for (code, response) in entries(responses) {
            // OpenAPI 3.1 requires this, and generators refuse a document without it.
            assert!(response["description"].is_string(), "{place}");
            if code != "202" && code != "204" {
                self.assert_typed_body(response, place);
            }
        }
    }

    /// Panics if a value has a field, or a variant of an enumeration, that its schema lacks.
    fn assert_describes(&self, schema: &Value, value: &Value) {
        let parts = self.parts(schema);
        let variants = Vec::from_iter(parts.iter().flat_map(|part| items(&part["enum"])));
        if value.is_string() && !variants.is_empty() {
            assert!(variants.contains(&value), "{value}");
        }
        for item in items(value) {
            self.assert_describes(&parts[0]["items"], item);
        }

        let fields =
            BTreeMap::from_iter(parts.iter().flat_map(|part| entries(&part["properties"])));
        let map_values = parts[0].get("additionalProperties");
        for (name, field) in entries(value) {
            let schema = fields.get(name).copied().or(map_values).expect(name);
            self.assert_describes(schema, field);
        }
    }
}

#[tokio::test]
async fn every_request_and_response_has_a_schema_and_every_change_takes_a_reason() {
    let shards = Shards::new(2).await;
    let service = shards.inboxd(&["serve", "--init"], "").start();
    shards.wait_for(&service, &BTreeSet::new()).await;
    let document = Document(get(&service, "/openapi.json").await);

    let mut ids = BTreeSet::new();
    for (path, operations) in entries(&document.0["paths"]) {
        for (method, operation) in entries(operations) {
            let place = format!("{method} {path}");
            document.assert_typed_operation(operation, &place);
            assert!(ids.insert(operation["operationId"].as_str()), "{place}");

            let takes_reason = items(&operation["parameters"])
                .any(|parameter| parameter["name"] == "reason" && parameter["in"] == "query");
            assert_eq!(takes_reason, method != "get", "{place}");

            let path = path
                .replace("{database}", "shard_000")
                .replace("{day}", "2027-03-01")
                .replace(['{', '}'], "");
            let needs_body = service.send(&method.to_uppercase(), &path).await.status() == 415;
            assert_eq!(
                operation["requestBody"]["required"] == true,
                needs_body,
                "{place}"
            );
        }
    }
    assert_eq!(ids.len(), 32, "{ids:?}");
}

#[tokio::test]
async fn the_schemas_name_every_field_of_real_responses() {
    let (_database, service) = serve_new_inbox("").await;
    let document = Document(get(&service, "/openapi.json").await);

    for request in ["/healthz", "/v1/status", "/v1/runs", "/v1/plan?days=10"] {
        let path = request.split('?').next().unwrap();
        let response = &document.0["paths"][path]["get"]["responses"]["200"];
        let schema = &response["content"]["application/json"]["schema"];
        document.assert_describes(schema, &get(&service, request).await);
    }
}

/// openapi-typescript makes a field required if it has a default.
#[tokio::test]
async fn an_optional_field_has_no_default() {
    let (_database, service) = serve_new_inbox("").await;
    let document = get(&service, "/openapi.json").await;
    let schemas = &document["components"]["schemas"];

    assert_eq!(entries(&schemas["Settings"]["properties"]).count(), 6);
    assert_eq!(schemas["Settings"].get("required"), None);
    for (name, schema) in entries(schemas) {
        let has_default = schema.to_string().contains(r#""default":"#);
        assert!(!has_default, "{name}: {schema}");
    }
}
