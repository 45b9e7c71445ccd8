//! What the released commit a7eee100 added: new paths to older types. This file never changes: see [`super`].

use repl::server::causes;

same! { causes::DataDirError = repl::storage::DataDirError }
same! { causes::Fault = repl::node::Fault }
same! { causes::KeyError = repl::auth::KeyError }
same! { causes::LogError = repl::storage::LogError }
same! { causes::NodeError = repl::node::NodeError }
same! { causes::OriginError = repl::http::OriginError }
same! { causes::SecretError = repl::rpc::SecretError }
same! { causes::SnapshotError = repl::consensus::SnapshotError }
same! { causes::TlsError = repl::tls::TlsError }
