//! Requests to the identity provider.

use schema::Record;
use serde::Deserialize;

#[derive(Deserialize, Record)]
#[record(section("Requests to the provider"))]
pub struct RequestOptions {
    /// Scopes to request. Without `openid`, there is no ID token.
    #[field(default = ["openid"], comma_separated, elements(|scope| scope.referenceable()))]
    pub scopes: Option<Vec<String>>,
    /// Audiences to request.
    #[field(comma_separated)]
    pub audience: Option<Vec<String>>,
    /// Headers for requests to the token endpoint.
    #[field(comma_separated)]
    pub token_headers_names: Option<Vec<String>>,
    /// Values of `token_headers_names`, in the same order.
    #[field(comma_separated, sensitive)]
    pub token_headers_values: Option<Vec<String>>,
    /// Headers of clients that are passed on to the token endpoint.
    #[field(comma_separated)]
    pub token_headers_client: Option<Vec<String>>,
    /// Parameters for requests to the token endpoint.
    #[field(comma_separated)]
    pub token_post_args_names: Option<Vec<String>>,
    /// Values of `token_post_args_names`, in the same order.
    #[field(comma_separated, sensitive)]
    pub token_post_args_values: Option<Vec<String>>,
    /// Parameters of clients (in the query, body or a header) that are passed on to the token
    /// endpoint.
    #[field(comma_separated)]
    pub token_post_args_client: Option<Vec<String>>,
    /// Remembers tokens for passwords and client credentials until they expire.
    #[field(optional, default = true)]
    pub cache_tokens: bool,
    /// Plugins with the same value share remembered tokens and responses, if they also have the
    /// same options for requesting, verifying and remembering them.
    #[field(derived, shared_name)]
    pub cache_tokens_salt: String,
    /// `token_type_hint` for the introspection endpoint.
    #[field(optional, default = "access_token")]
    pub introspection_hint: String,
    /// Parameter with the token for the introspection endpoint.
    #[field(optional, default = "token")]
    pub introspection_token_param_name: String,
    /// Only accepts tokens that are `active` according to the introspection endpoint.
    #[field(optional, default = true)]
    pub introspection_check_active: bool,
    /// Headers for requests to the introspection endpoint.
    #[field(comma_separated)]
    pub introspection_headers_names: Option<Vec<String>>,
    /// Values of `introspection_headers_names`, in the same order.
    #[field(encrypted, comma_separated, elements(|value| value.referenceable()))]
    pub introspection_headers_values: Option<Vec<String>>,
    /// Headers of clients that are passed on to the introspection endpoint.
    #[field(comma_separated)]
    pub introspection_headers_client: Option<Vec<String>>,
    /// Parameters for requests to the introspection endpoint.
    #[field(comma_separated)]
    pub introspection_post_args_names: Option<Vec<String>>,
    /// Values of `introspection_post_args_names`, in the same order.
    #[field(comma_separated, sensitive)]
    pub introspection_post_args_values: Option<Vec<String>>,
    /// Parameters of clients that are passed on to the introspection endpoint.
    #[field(comma_separated)]
    pub introspection_post_args_client: Option<Vec<String>>,
    /// Headers of clients that are passed on to the introspection endpoint as parameters.
    #[field(comma_separated)]
    pub introspection_post_args_client_headers: Option<Vec<String>>,
    /// Remembers responses of the introspection endpoint, for 30 seconds unless you set
    /// `cache_ttl_max`.
    #[field(optional, default = true)]
    pub cache_introspection: bool,
    /// Headers for requests to the user info endpoint.
    #[field(comma_separated)]
    pub userinfo_headers_names: Option<Vec<String>>,
    /// Values of `userinfo_headers_names`, in the same order.
    #[field(comma_separated, sensitive)]
    pub userinfo_headers_values: Option<Vec<String>>,
    /// Headers of clients that are passed on to the user info endpoint.
    #[field(comma_separated)]
    pub userinfo_headers_client: Option<Vec<String>>,
    /// Parameters for requests to the user info endpoint.
    #[field(comma_separated)]
    pub userinfo_query_args_names: Option<Vec<String>>,
    /// Values of `userinfo_query_args_names`, in the same order.
    #[field(comma_separated, sensitive)]
    pub userinfo_query_args_values: Option<Vec<String>>,
    /// Parameters of clients that are passed on to the user info endpoint.
    #[field(comma_separated)]
    pub userinfo_query_args_client: Option<Vec<String>>,
    /// Remembers responses of the user info endpoint.
    #[field(optional, default = true)]
    pub cache_user_info: bool,
    /// Also looks for claims in the response of the user info endpoint.
    #[field(optional, default = false)]
    pub search_user_info: bool,
    /// Parameter with the token for the revocation endpoint.
    #[field(optional, default = "token")]
    pub revocation_token_param_name: String,
}
