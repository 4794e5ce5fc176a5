//! Generates the code for the table of shard requests: the enums, a typed constructor for each request, the trait with
//! the handlers of reads, and the encoding of responses.

macro_rules! shard_requests {
    (
        reads { $(
            $(#[$read_doc:meta])*
            $read:ident($query:ty) -> $result:ty, $consistency:ident;
        )* }
        others { $(
            $(#[$doc:meta])*
            $name:ident $(($only:ty))? $({ $($field:ident: $kind:ty),* })? -> $variant:ident $(($value:ty))?;
        )* }
    ) => { pastey::paste! {
        /// A request that a shard answers in one step, without a change.
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub enum ShardRead {
            $($(#[$read_doc])* $read($query),)*
        }

        /// A request to a shard.
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub enum ShardRequest {
            Read(ShardRead),
            $($(#[$doc])* $name $(($only))? $({ $($field: $kind),* })?,)*
            /// A call on one execution. `node::wire` encodes it, since its deadline depends on the node's clock.
            #[serde(skip)]
            Call(Request),
        }

        /// A shard's response.
        #[derive(Debug)]
        pub enum ShardResponse {
            /// The API's response to a call.
            Reply(Reply),
            $($read($result),)*
            $($($variant($value),)?)*
        }

        $($(type [<$variant Value>] = $value;)?)*

        /// A constructor for each request, which gives it the type of its response.
        pub mod requests {
            use super::*;

            $($(#[$read_doc])*
            #[must_use]
            pub fn [<$read:snake>](query: $query) -> TypedRequest<$result> {
                let unwrap = |answer| match answer {
                    ShardResponse::$read(value) => Ok(value),
                    other => Err(unexpected_response(&other)),
                };
                TypedRequest { request: ShardRequest::Read(ShardRead::$read(query)), unwrap }
            })*

            $($(#[$doc])*
            #[must_use]
            pub fn [<$name:snake>]($(only: $only)? $($($field: $kind),*)?) -> TypedRequest<[<$variant Value>]> {
                let request = ShardRequest::$name $((std::convert::identity::<$only>(only)))? $({ $($field),* })?;
                TypedRequest { request, unwrap: FromResponse::from_response }
            })*
        }

        pub(crate) trait ReadHandlers {
            $(fn [<$read:snake>](&self, now: Time, query: $query) -> Result<$result>;)*
        }

        impl ShardRead {
            pub(crate) fn handle(self, handlers: &impl ReadHandlers, now: Time) -> Result<(ShardResponse, Consistency)> {
                Ok(match self {
                    $(Self::$read(query) => {
                        (ShardResponse::$read(handlers.[<$read:snake>](now, query)?), Consistency::$consistency)
                    })*
                })
            }

        }

        impl ShardRequest {
            pub(crate) fn decode_response(&self, raw: &[u8]) -> Result<ShardResponse> {
                match self {
                    Self::Call(request) => Reply::from_bytes(request.call.name(), decode_result(raw)?).map(ShardResponse::Reply),
                    $(Self::Read(ShardRead::$read(_)) => decode_result(raw).map(ShardResponse::$read),)*
                    $(Self::$name { .. } => decode_result(raw).map(ShardResponse::$variant),)*
                }
            }
        }

        impl ShardResponse {
            pub(crate) fn encode(&self) -> Bytes {
                match self {
                    Self::Reply(reply) => encode_ok(reply.to_bytes()),
                    $(Self::$read(value) => encode_ok(value),)*
                    $($(Self::$variant(value) => encode_ok::<&$value>(value),)?)*
                }
            }
        }

        macros::from_response!(Reply, Reply);
        $($(macros::from_response!($variant, $value);)?)*
    }};
}

macro_rules! from_response {
    ($variant:ident, $value:ty) => {
        impl FromResponse for $value {
            fn from_response(answer: ShardResponse) -> Result<Self> {
                match answer {
                    ShardResponse::$variant(value) => Ok(value),
                    other => Err(unexpected_response(&other)),
                }
            }
        }
    };
}

pub(super) use {from_response, shard_requests};
