//! The credentials that assign names in certificates to consumers.

use schema::EntityType;
use uuid::Uuid;

/// Assigns the name in a certificate to a consumer. The entity's `cache_key` must be `subject_name`
/// and `ca_certificate`.
pub trait SubjectMapping: EntityType + Send + Sync + 'static {
    fn id(&self) -> Uuid;
    fn consumer(&self) -> Option<Uuid>;
}

/// Declares a plugin's entity for such credentials. The attributes give it its names.
macro_rules! subject_mapping {
    ($(#[$attribute:meta])* $name:ident) => {
        /// A name in certificates that belongs to a consumer.
        #[derive(Clone, Debug, Deserialize, Entity)]
        $(#[$attribute])*
        #[entity(cache_key = &["subject_name", "ca_certificate"])]
        pub struct $name {
            #[field(auto)]
            pub id: Id,
            #[field(auto, timestamp)]
            pub created_at: i64,
            #[field(parent("consumers"), cascade)]
            pub consumer: Option<ForeignKey>,
            /// The subject alternative name or, if there is none, the common name.
            pub subject_name: String,
            /// The CA certificate that must have issued the certificate. Unset: any.
            #[field(parent("ca_certificates"), cascade, unset_reaches_all_services)]
            pub ca_certificate: Option<ForeignKey>,
            pub tags: Option<Tags>,
        }

        impl $crate::kit::client_certificate::mapping::SubjectMapping for $name {
            fn id(&self) -> uuid::Uuid {
                self.id
            }

            fn consumer(&self) -> Option<uuid::Uuid> {
                self.consumer.map(|consumer| consumer.id)
            }
        }
    };
}

pub(crate) use subject_mapping;
