//! `peerchannel-bindgen MODULE FOLDER` writes `peerchannel.js` and `peerchannel_bg.wasm` to `FOLDER`.

use std::env;
use std::error::Error;

use wasm_bindgen_cli_support::Bindgen;

fn main() -> Result<(), Box<dyn Error>> {
    let [_, module, folder] = &env::args_os().collect::<Vec<_>>()[..] else {
        return Err("usage: peerchannel-bindgen MODULE FOLDER".into());
    };
    let mut bindgen = Bindgen::new();
    bindgen.input_path(module).out_name("peerchannel").web(true)?.typescript(false);
    bindgen.remove_producers_section(true).omit_default_module_path(true);
    Ok(bindgen.generate(folder)?)
}
