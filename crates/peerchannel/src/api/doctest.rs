//! The hidden setup of the API's documentation examples.

/// Expands to the hidden first lines of an example, which must end with `# Ok(()) }`.
///
/// Every form opens an async `main` and defines `loopback`, an address with port 0. The argument `ann` also
/// joins a member of that name to the open mesh "kitchen". The arguments `ann, bob` start two linked
/// custodians that know each other. With the additional argument `responder`, Bob answers every request in
/// the channel "clock".
macro_rules! doctest_setup {
    () => {
        concat!(
            "# #[tokio::main(flavor = \"current_thread\")]\n",
            "# async fn main() -> Result<(), Box<dyn std::error::Error>> {\n",
            // The doctest runner has no timeout, so a lost message would hang it.
            "# let watchdog = tokio::time::sleep(std::time::Duration::from_secs(60));\n",
            "# tokio::spawn(async { watchdog.await; eprintln!(\"timed out\"); std::process::exit(1) });\n",
            "# let loopback: std::net::SocketAddr = \"127.0.0.1:0\".parse()?;",
        )
    };
    (certificates) => {
        concat!(
            doctest_setup!(),
            "\n# let folder = tempfile::tempdir()?;",
            "\n# let (ca_key, key) = (rcgen::KeyPair::generate()?, rcgen::KeyPair::generate()?);",
            "\n# let mut ca = rcgen::CertificateParams::default();",
            "\n# ca.distinguished_name.push(rcgen::DnType::CommonName, \"plant CA\");",
            "\n# ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);",
            "\n# let ca = rcgen::CertifiedIssuer::self_signed(ca, ca_key)?;",
            "\n# let mut leaf = rcgen::CertificateParams::new([\"ann\".to_owned()])?;",
            "\n# leaf.distinguished_name.push(rcgen::DnType::CommonName, \"ann\");",
            "\n# let folder = folder.path();",
            "\n# std::fs::write(folder.join(\"ca.pem\"), ca.pem())?;",
            "\n# std::fs::write(folder.join(\"ann.pem\"), leaf.signed_by(&key, &ca)?.pem())?;",
            "\n# std::fs::write(folder.join(\"ann.key\"), key.serialize_pem())?;",
        )
    };
    (ann) => {
        concat!(
            doctest_setup!(),
            "\n# let join = |name| peerchannel::Mesh::join(\"kitchen\").open().name(name).listen(loopback);",
            "\n# let ann = join(\"ann\").role(peerchannel::Role::Custodian).resolver(\"none\").await?;",
        )
    };
    (ann, bob) => {
        concat!(
            doctest_setup!(ann),
            "\n# let bob = join(\"bob\").role(peerchannel::Role::Custodian);",
            "\n# let bob = bob.resolver(format!(\"static:{}\", ann.local_address())).await?;",
            "\n# for mesh in [&ann, &bob] {",
            "\n#     for _ in 0..1000 {",
            "\n#         if mesh.wait_members().await?.len() == 2 { break }",
            "\n#         tokio::time::sleep(std::time::Duration::from_millis(10)).await;",
            "\n#     }",
            "\n# }",
        )
    };
    (ann, bob, responder) => {
        concat!(
            doctest_setup!(ann, bob),
            "\n# let mut requests = bob.channel(\"clock\").requests();",
            "\n# tokio::spawn(async move {",
            "\n#     while let Some(request) = requests.next().await {",
            "\n#         request.reply(\"half past ten\").await.ok();",
            "\n#     }",
            "\n# });",
        )
    };
}
