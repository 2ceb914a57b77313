//! The released paths in `troop::kit` that the reference doesn't show.

pub mod aws {
    pub use troop_runtime::aws::domain;

    pub mod credentials {
        pub use troop_runtime::aws::credentials::{
            AssumedRole, AwsCredentials, AwsVariables, CredentialCache, CredentialSource, variables,
        };
    }

    pub mod signature {
        pub use troop_runtime::aws::signature::{RequestSigner, SignedParts, encode};
    }
}

pub mod cloud_functions {
    pub use troop_kit::cloud_functions::{
        MAX_RESPONSE, authorize, call, headers, path, query, respond,
    };
}

pub mod failure_window {
    pub use troop_traffic::kit::failure_window::{FailureWindow, PARTS};
}

pub mod form_part {
    pub use troop_kit::form_part::{disposition, has_other_encoding, is_file};
}

pub mod functions {
    pub use troop_kit::cloud_functions::{
        MAX_RESPONSE, authorize, call, headers, path, query, respond,
    };
}

pub mod graphql {
    pub use troop_traffic::kit::graphql::{FIELDS, MAX_DEPTH, MAX_TOKENS, parse};
}

pub mod json_fields {
    pub use troop_json::{JsonFields, quoted as text};
}

pub mod json_schema {
    pub use troop_validation::kit::json_schema::{
        Draft, JsonSchema, JsonSchemaError, TOO_COMPLEX, ValidationBudget, compile, draft, parse,
        validate,
    };

    pub mod openapi {
        pub use troop_validation::kit::json_schema::openapi::{
            Operation, PathTemplate, Specification, StatusCode, matching, matching_leniently,
            server_url,
        };
    }
}

pub mod json_tree {
    pub use troop_json::{JsonTree, PathStep, TreeFields};
}

pub mod json_value {
    pub use troop_kit::json_value::{ParsedJson, deserialize, parse};
}

pub mod ldap {
    pub use troop_auth::kit::ldap::{LdapLogin, LdapLoginOptions, LoginResult};

    pub mod directory {
        pub use troop_auth::kit::ldap::directory::{
            Directory, DirectoryEncryption, DirectoryError, DirectoryOptions, DirectoryUser,
            UserSearch, entry_name,
        };
    }
}

pub mod llm {
    pub use troop_ai::kit::llm::{NOT_JSON, check_format, error, read, rejection, replace, text};

    pub mod anthropic {
        pub use troop_ai::kit::llm::anthropic::{finish_reason, request, response};
    }

    pub mod client {
        pub use troop_ai::kit::llm::client::{LlmClient, TransformerConfig, checks};
    }

    pub mod config {
        pub use troop_ai::kit::llm::config::{
            LlmAuthConfig, LlmConfig, LlmLoggingConfig, LlmModelConfig, LlmOptions, check_options,
        };
    }

    pub mod format {
        pub use troop_ai::kit::llm::format::{
            LlmFormat, LlmTask, move_fields, openai_response, openai_usage,
        };
    }

    pub mod llama2 {
        pub use troop_ai::kit::llm::llama2::{request, response};
    }

    pub mod model {
        pub use troop_ai::kit::llm::model::{LlmModel, LlmServer};
    }

    pub mod ollama {
        pub use troop_ai::kit::llm::ollama::{finish_reason, openai_message, request, response};
    }

    pub mod stream {
        pub use troop_ai::kit::llm::stream::LlmStream;
    }

    pub mod usage {
        pub use troop_kit::llm_usage::{EmbeddingsRequest, LlmTask, LlmUsage, add_log_field};
    }
}

pub mod llm_usage {
    pub use troop_kit::llm_usage::{EmbeddingsRequest, LlmTask, LlmUsage, add_log_field};
}

pub mod logs {
    pub use troop_kit::logs::check_server;

    pub mod fields {
        pub use troop_kit::logs::fields::{AddedFields, FieldMode, change, memory, path_of, set};
    }

    pub mod finished {
        pub use troop_kit::logs::finished::{FinishedRequest, RequestEncoder};
    }

    pub mod http {
        pub use troop_observability::kit::http::{BatchSender, ServerUrl};
    }

    pub mod queue {
        pub use troop_kit::logs::queue::{OldQueueSettings, QueueConfig};
    }

    pub mod record {
        pub use troop_kit::logs::record::{
            Latencies, LoggedQuery, LoggedTries, host, host_name, milliseconds, upstream_status,
        };
    }

    pub mod severity {
        pub use troop_observability::kit::severity::{Severities, Severity};
    }

    pub mod shorten {
        pub use troop_observability::kit::shorten::{MAX_DATAGRAM, datagram, shorten};
    }

    pub mod socket {
        pub use troop_observability::kit::socket::{LogProtocol, LogSocket, send_datagrams};
    }

    pub mod statsd {
        pub use troop_observability::kit::statsd::{
            ConsumerIdentifier, RequestMetric, SEPARATORS, StatType, StatsdServer, TAG_SEPARATORS,
            check_sample_rate, default_metric, name_or_host, push, replace,
        };
    }
}

pub mod mcp_call {
    pub use troop_kit::mcp_call::{BodyTraceParent, McpCall, McpFailure, OTHER};
}

pub mod old_options {
    pub use troop_oauth::kit::old_options::{old, renamed};
}

pub mod openapi {
    pub mod parameter {
        pub use troop_validation::kit::openapi::parameter::{
            Parameter, ParameterError, ParameterLocation, ParameterStyle, ParameterValue,
        };
    }

    pub mod shape {
        pub use troop_validation::kit::openapi::shape::{ScalarTypes, ValueShape};
    }

    pub mod specification {
        pub use troop_validation::kit::openapi::specification::{
            Operation, PathTemplate, Specification, StatusCode, matching, matching_leniently,
            server_url,
        };
    }
}

pub mod redis_options {
    pub use troop_kit::redis_options::RedisOptions;
}

pub mod request_json {
    pub use troop_kit::request_json::{headers, host, parameters};
}

pub mod seal {
    pub use troop_kit::seal::{MAX_PLAIN, MAX_SEALED, SealKeys, SealKind, SealOwner};
}

pub mod session {
    pub use troop_oauth::kit::session::{
        BoundLogin, CookieScope, CookieSettings, EndedSessions, MAX_LENGTH, SessionKey,
        SessionTimeouts, SessionTimes, may_start,
    };
}

pub mod shared_results {
    pub use troop_runtime::shared_results::{ResultKey, SharedResults, result_key};
}

pub mod threats {
    pub use troop_security::kit::threats::ThreatResponse;
}

pub mod tracing {
    pub use troop_kit::tracing::{
        IdText, IncomingTrace, LoggedTraceIds, OutgoingSpan, TraceFormat, TraceId,
        add_trace_id_header, short_hex,
    };

    pub mod attempts {
        pub use troop_observability::kit::attempts::{ended, host_name};
    }

    pub mod collector {
        pub use troop_observability::kit::collector::Collector;
    }

    pub mod extract {
        pub use troop_kit::tracing::extract::extract;
    }

    pub mod inject {
        pub use troop_kit::tracing::inject::inject;
    }

    pub mod propagation {
        pub use troop_kit::tracing::propagation::{HeaderType, Propagation, PropagationConfig};
    }
}

pub mod transform {
    pub use troop_kit::transform::{
        ChangeLists, FieldChange, FieldValue, JsonType, check_header, check_literal,
        check_two_headers, header_and_value, pair, split_pair,
    };

    pub mod arguments {
        pub use troop_kit::transform::arguments::{Arguments, apply_to_multipart, may_mean};
    }

    pub mod headers {
        pub use troop_kit::transform::headers::{
            FRAMING, apply, is_framing, remove, remove_other_spellings,
            remove_spellings_of_changed, set,
        };
    }

    pub mod json {
        pub use troop_kit::transform::json::{
            FalseField, JsonPath, apply, check_paths, paths_taken_as_names, retain,
        };
    }

    pub mod json_response {
        pub use troop_kit::transform::json_response::{JsonResponses, json_coding};
    }
}

pub mod unique_json {
    pub use troop_json::{has_other_case, uncounted as parse, uncounted_object as parse_object};
}

pub mod upstream_failure {
    pub use troop_traffic::kit::upstream_failure::{OpenCircuit, has_upstream_failed};
}

pub mod auth {
    pub mod access_token {
        pub use troop_oauth::kit::access_token::{TokenTimes, check_bearer};
    }

    pub mod certificate {
        pub mod der {
            pub use troop_kit::auth::certificate::der::{
                BIT_STRING, DerElement, DerReader, ENUMERATED, GENERALIZED_TIME, INTEGER,
                OBJECT_ID, OCTET_STRING, SEQUENCE, element,
            };
        }

        pub mod names {
            pub use troop_kit::auth::certificate::names::{CertificateNames, distinguished_name};
        }

        pub mod text {
            pub use troop_kit::auth::certificate::text::{CertificateText, pem};
        }
    }

    pub mod client_certificate {
        pub use troop_auth::kit::client_certificate::{
            CertificateAuth, CertificateAuthOptions, CertificateGroup, RevocationMode,
            SubjectMapping,
        };

        pub mod config {
            pub use troop_auth::kit::client_certificate::config::CertificateConfig;
        }

        pub mod names {
            pub use troop_kit::auth::certificate::names::{CertificateNames, distinguished_name};
        }

        pub mod revocation {
            pub use troop_auth::kit::client_certificate::revocation::{
                RevocationChecker, RevocationOptions, RevocationSources, proxy,
            };
        }

        pub mod text {
            pub use troop_kit::auth::certificate::text::{CertificateText, pem};
        }
    }

    pub mod grant {
        pub use troop_kit::auth::grant::{AccessGrant, bearer_challenge, claim_at, text, values};
    }

    pub mod key_set {
        pub use troop_oauth::kit::key_set::{PublicKeySet, SignedToken};
    }

    pub mod oauth2_token {
        pub use troop_oauth::kit::oauth2_token::OAuth2Token;
    }
}

pub mod cache {
    pub mod cache_control {
        pub use troop_cache::cache_control::Directives;
    }

    pub mod conditional {
        pub use troop_cache::conditional::{is_known, strip};
    }

    pub mod fetches {
        pub use troop_cache::fetches::Fetches;
    }

    pub mod locks {
        pub use troop_cache::locks::{
            CacheLock, CacheLocks, CacheMiss, CatchUp, FetchGuard, FetchKind, LOCK_TIMEOUT,
            LockKey, LockReleased, LockRequest, LockWait,
        };
    }

    pub mod memory {
        pub use troop_cache::memory::{CacheStats, Evicted, MemoryCache, PurgedResponses};
    }

    pub mod redis {
        pub use troop_cache::redis::{RedisCache, RedisCaches};
    }
}
