//! `/openapi.json`: the JSON form of `kvnode.v1` in OpenAPI 3.1, with the comments of the `.proto` files.
//!
//! It is built from the descriptors and the options by which requests are transcoded. Only the errors and the
//! route of raw values, which have no descriptors, are described here.

use super::response::{JSON, JSON_LINES, method_not_allowed, respond};
use super::{OPTIONS, raw_values, routed_methods};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use http_server::body::{ClientBody, drain_request};
use prost_reflect::{
    DescriptorPool, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use tonic::body::Body;

pub(crate) const PATH: &str = "/openapi.json";
const INTRODUCTION: &str = "The native API as JSON. Integers of 64 bits are strings, and a request may also give \
    them as numbers. A request with an unknown field is refused. The descriptions name gRPC's status codes; an error \
    in JSON has the HTTP status of its error_code.";
const VALUE: &str = r#"Any JSON value. Integers can have any size, and bytes are {"$bytes": "BASE64"}."#;

static TEXT: LazyLock<Bytes> = LazyLock::new(|| format!("{}\n", document()).into());

/// Answers a request for [`PATH`].
pub(crate) fn answer(request: Request<ClientBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let response = if matches!(head.method, Method::GET | Method::HEAD) {
        respond(StatusCode::OK, JSON, Body::new(Full::new(TEXT.clone())))
    } else {
        method_not_allowed(&head, "GET, HEAD", "it is a document", "use GET")
    };
    drain_request(response, body)
}

fn reference(name: &str) -> Json {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn content(kind: &str, schema: &Json) -> Json {
    json!({ kind: { "schema": schema } })
}

fn document() -> Json {
    let descriptors = DescriptorPool::decode(proto::v1::FILE_DESCRIPTOR_SET).expect("they are generated");
    let mut schemas = Schemas::new(&descriptors);
    let mut paths: Map<String, Json> =
        routed_methods(&descriptors).map(|(path, method)| (path, schemas.path_item(&method))).collect();
    paths.insert(format!("{}{{key}}", raw_values::PREFIX), raw_values_item());
    let tags: Vec<Json> = descriptors
        .services()
        .filter(|service| service.methods().any(|method| !method.is_client_streaming()))
        .map(|s| json!({ "name": s.name(), "description": schemas.comment(&s.parent_file(), s.path()) }))
        .collect();
    schemas.named.insert("ErrorResponse".to_owned(), error_schema());
    let error = json!({ "description": "An error", "content": content(JSON, &reference("ErrorResponse")) });
    json!({
        "openapi": "3.1.0",
        "info": { "title": "kvnode", "version": env!("CARGO_PKG_VERSION"), "description": INTRODUCTION },
        // Only a ring with users requires a login.
        "security": [{}, { "token": [] }],
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": schemas.named,
            "responses": { "Error": error },
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn raw_values_item() -> Json {
    let parameter = |name: &str, kind: &str, description: &str| json!({ "name": name, "in": "query", "description": description, "schema": { "type": kind } });
    let if_version = parameter("if_version", "string", "The key must have this version.");
    let responses = |content: Json| {
        let headers = json!({ (raw_values::VERSION_HEADER): { "schema": { "type": "string" } } });
        json!({
            "200": { "description": "The response, with the key's version in a header", "headers": headers, "content": content },
            "default": { "$ref": "#/components/responses/Error" },
        })
    };
    let (bytes, text) = (json!({ "type": "string", "format": "binary" }), json!({ "type": "string" }));
    json!({
        "parameters": [
            { "name": "key", "in": "path", "required": true, "schema": text },
            parameter("collection", "string", "The key is in this collection."),
        ],
        "get": {
            "operationId": "Values_Get",
            "description": "Reads a key. The body is its bytes, its string, or else its value as JSON.",
            "responses": responses(json!({
                "application/octet-stream": { "schema": bytes },
                "text/plain": { "schema": text },
                "application/json": { "schema": reference("Value") },
            })),
        },
        "put": {
            "operationId": "Values_Put",
            "description": "Stores the body as bytes. It takes at most one of ttl_milliseconds, keep_ttl and lease.",
            "parameters": [
                if_version,
                parameter("if_absent", "boolean", "The key must not exist."),
                parameter("ttl_milliseconds", "string", "The key is deleted after this time."),
                parameter("keep_ttl", "boolean", "The key keeps its time of expiry."),
                parameter("lease", "string", "The lease of a key in a collection."),
            ],
            "requestBody": { "required": true, "content": content("application/octet-stream", &bytes) },
            "responses": responses(content(JSON, &reference("PutResponse"))),
        },
        "delete": {
            "operationId": "Values_Delete",
            "description": "Deletes a key.",
            "parameters": [if_version],
            "responses": responses(content(JSON, &reference("DeleteResponse"))),
        },
    })
}

fn error_schema() -> Json {
    let text = |description: &str| json!({ "type": "string", "description": description });
    let error = json!({
        "type": "object",
        "required": ["error_code", "code", "reason", "message", "cause", "fix", "outcome", "facts"],
        "properties": {
            "error_code": text("The stable code, such as KV-KEY-001."),
            "code": text("The same as error_code."),
            "reason": text("The code's name, such as KEY_NOT_FOUND."),
            "message": text("What has failed."),
            "cause": text("Why it has failed."),
            "fix": text("What to do about it."),
            "outcome": text("not_done if this request was not applied, and unknown if it may have been."),
            "facts": { "type": "object", "additionalProperties": { "type": "string" } },
            "conflicts": { "type": "array", "items": reference("Conflict") },
        },
    });
    json!({ "type": "object", "required": ["error"], "properties": { "error": error } })
}

/// The schemas of the messages that the methods use, by name, and the comments of the `.proto` files.
struct Schemas {
    named: Map<String, Json>,
    /// By the name of a file, and the path of a declaration in it.
    comments: BTreeMap<(String, Vec<i32>), String>,
}

impl Schemas {
    fn new(descriptors: &DescriptorPool) -> Schemas {
        let mut comments = BTreeMap::new();
        for file in descriptors.file_descriptor_protos() {
            for location in file.source_code_info.iter().flat_map(|info| &info.location) {
                let Some(comment) = &location.leading_comments else { continue };
                let lines = comment.lines().map(|line| line.strip_prefix(' ').unwrap_or(line));
                comments.insert(
                    (file.name().to_owned(), location.path.clone()),
                    Vec::from_iter(lines).join("\n"),
                );
            }
        }
        Schemas { named: Map::new(), comments }
    }

    fn comment(&self, file: &FileDescriptor, path: &[i32]) -> String {
        self.comments.get(&(file.name().to_owned(), path.to_vec())).cloned().unwrap_or_default()
    }

    fn path_item(&mut self, method: &MethodDescriptor) -> Json {
        let (kind, description) = if method.is_server_streaming() {
            (JSON_LINES, "One message on each line. If the stream fails, its last line is an ErrorResponse")
        } else {
            (JSON, "The response")
        };
        let (input, output) = (self.message(&method.input()), self.message(&method.output()));
        let service = method.parent_service().name();
        json!({ "post": {
            "operationId": format!("{service}_{}", method.name()),
            "tags": [service],
            "description": self.comment(&method.parent_file(), method.path()),
            "requestBody": { "required": true, "content": content(JSON, &input) },
            "responses": {
                "200": { "description": description, "content": content(kind, &output) },
                "default": { "$ref": "#/components/responses/Error" },
            },
        } })
    }

    /// A reference to the schema of a message, which is added if it is new.
    fn message(&mut self, message: &MessageDescriptor) -> Json {
        let name = message.full_name().trim_start_matches("kvnode.v1.");
        if !self.named.contains_key(name) {
            // A message may contain itself, so a placeholder ends the recursion.
            self.named.insert(name.to_owned(), Json::Null);
            let schema = if name == "Value" { json!({ "description": VALUE }) } else { self.object(message) };
            self.named.insert(name.to_owned(), schema);
        }
        reference(name)
    }

    fn object(&mut self, message: &MessageDescriptor) -> Json {
        let mut properties: Map<String, Json> =
            message.fields().map(|field| (field.name().to_owned(), self.field(&field))).collect();
        // The JSON of some messages has members that their descriptors lack. Computing those members for an
        // empty message shows their names, and whether each is a map or a string.
        let extension = OPTIONS.extended_messages.iter().find(|(name, _)| *name == message.full_name());
        for (name, example) in extension.map(|(_, members)| members(&[])).unwrap_or_default() {
            let map = json!({ "type": "object", "additionalProperties": { "type": "string" } });
            properties
                .insert(name.to_owned(), if example.is_object() { map } else { json!({ "type": "string" }) });
        }
        let mut description = self.comment(&message.parent_file(), message.path());
        for oneof in message.oneofs().filter(|oneof| oneof.fields().len() > 1) {
            let names: Vec<String> = oneof.fields().map(|field| field.name().to_owned()).collect();
            description = format!("{description}\n\nAt most one of these is set: {}.", names.join(", "));
        }
        let required = message.fields().filter(|field| OPTIONS.requirement(field).is_some());
        let required: Vec<String> = required.map(|field| field.name().to_owned()).collect();
        json!({ "type": "object", "description": description, "properties": properties, "required": required })
    }

    fn field(&mut self, field: &FieldDescriptor) -> Json {
        let kind = field.kind();
        let mut schema = if let Kind::Message(entry) = &kind
            && field.is_map()
        {
            json!({ "type": "object", "additionalProperties": self.single(&entry.map_entry_value_field().kind()) })
        } else if matches!(kind, Kind::Bytes) && OPTIONS.uuid_fields.contains(&field.full_name()) {
            json!({ "type": "string" })
        } else if field.is_list() {
            json!({ "type": "array", "items": self.single(&kind) })
        } else {
            self.single(&kind)
        };
        schema["description"] = self.comment(&field.parent_file(), field.path()).into();
        schema
    }

    /// The schema of one value of a type. An unsigned number of 32 bits needs the format `int64`, which is
    /// signed.
    fn single(&mut self, kind: &Kind) -> Json {
        let (name, format) = match kind {
            Kind::Message(message) => return self.message(message),
            Kind::Enum(values) => {
                let names: Vec<String> = values.values().map(|value| value.name().to_owned()).collect();
                return json!({ "type": "string", "enum": names });
            }
            Kind::Bool => return json!({ "type": "boolean" }),
            Kind::String => return json!({ "type": "string" }),
            Kind::Bytes => ("string", "byte"),
            Kind::Double | Kind::Float => ("number", "double"),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => ("integer", "int32"),
            Kind::Uint32 | Kind::Fixed32 => ("integer", "int64"),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ("string", "int64"),
            Kind::Uint64 | Kind::Fixed64 => ("string", "uint64"),
        };
        json!({ "type": name, "format": format })
    }
}
