//! Generates `ChatProxy` and `ChatHandler` from the service definition.

fn main() -> Result<(), peerchannel_build::Error> {
    peerchannel_build::compile(&["chat.proto"])
}
