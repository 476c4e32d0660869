//! The parts of the OpenAPI document that all endpoints share. Each handler describes the rest.

use axum::http::StatusCode;
use utoipa::{
    OpenApi as _,
    openapi::{
        Content, ObjectBuilder, OpenApi, Ref, RefOr, ResponseBuilder, Type,
        path::{Operation, Parameter},
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};

use super::{access::Readers, error::ApiError};

const TOKEN_SCHEME: &str = "token";

#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "inboxd",
        description = "Exactly-once message processing with a partitioned PostgreSQL inbox. Every \
            change needs an admin token. An operation under `/v1` refuses any query parameter or \
            field that it does not declare. If it declares no body, it accepts only `{}`. With \
            `Accept: text/plain`, a change that has ended answers 200 with its result in words."
    ),
    components(schemas(ApiError))
)]
struct Document;

/// A document with the title and the schema of errors, and no endpoints yet.
pub(super) fn empty_document() -> OpenApi {
    Document::openapi()
}

/// Joins the endpoints that take a token and those that do not, and adds what they share.
pub(super) fn complete(mut document: OpenApi, without_token: OpenApi) -> OpenApi {
    declare_token(&mut document);
    document.merge(without_token);
    complete_operations(&mut document);
    document
}

/// Requires a bearer token for each operation. It is optional where localhost may read without one.
fn declare_token(document: &mut OpenApi) {
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    let components = document.components.get_or_insert_default();
    components.add_security_scheme(TOKEN_SCHEME, bearer);

    let token = SecurityRequirement::new(TOKEN_SCHEME, Vec::<String>::new());
    for (path, operations) in &mut document.paths.paths {
        if let Some(read) = &mut operations.get
            && Readers::of(path) == Readers::LocalhostOrToken
        {
            read.security = Some(vec![token.clone(), SecurityRequirement::default()]);
        }
    }
    for operation in operations_mut(document) {
        operation
            .security
            .get_or_insert_with(|| vec![token.clone()]);
    }
}

/// Renames the operations, so that their ids differ from those for a single database.
pub(super) fn for_all_databases(mut document: OpenApi) -> OpenApi {
    for operation in operations_mut(&mut document) {
        if let Some(id) = &mut operation.operation_id {
            id.push_str("_of_all");
        }
    }
    document
}

/// Gives each operation what its handler does not declare: the response with an [`ApiError`], a
/// description of each response, and a list of parameters, even if that is empty.
fn complete_operations(document: &mut OpenApi) {
    let schema = Ref::from_schema_name("ApiError");
    let error = ResponseBuilder::new()
        .description("An error. Its `type` field is a stable identifier for the kind of error.")
        .content("application/problem+json", Content::new(Some(schema)))
        .build();

    for operation in operations_mut(document) {
        let responses = &mut operation.responses.responses;
        for (code, response) in responses.iter_mut() {
            if let (Ok(status), RefOr::T(response)) = (code.parse::<StatusCode>(), response) {
                response.description = status.canonical_reason().unwrap_or(code).into();
            }
        }
        responses.insert("default".into(), error.clone().into());
        operation.parameters.get_or_insert_default();

        // utoipa can declare a body as optional only by also allowing `null`, which is refused.
        if operation.operation_id.as_deref() == Some("start_run")
            && let Some(RefOr::T(body)) = &mut operation.request_body
        {
            body.required = None;
        }
    }
}

/// Moves the endpoints of one database under `/databases/{database}`, which takes one of `names`.
pub(super) fn nest_databases<'a>(
    database_document: OpenApi,
    names: impl Iterator<Item = &'a str>,
) -> OpenApi {
    let schema = ObjectBuilder::new()
        .schema_type(Type::String)
        .enum_values(Some(names));
    let mut parameter = Parameter::new("database");
    parameter.schema = Some(schema.into());

    let mut document = empty_document().nest("/databases/{database}", database_document);
    for operation in operations_mut(&mut document) {
        let parameters = operation.parameters.get_or_insert_default();
        parameters.push(parameter.clone().into());
    }
    document
}

fn operations_mut(document: &mut OpenApi) -> Vec<&mut Operation> {
    let mut operations = Vec::new();
    for path in document.paths.paths.values_mut() {
        let by_method = [
            &mut path.get,
            &mut path.put,
            &mut path.post,
            &mut path.patch,
            &mut path.delete,
        ];
        operations.extend(by_method.into_iter().flatten());
    }
    operations
}
