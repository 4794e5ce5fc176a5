//! SQL over runs, in the client.
