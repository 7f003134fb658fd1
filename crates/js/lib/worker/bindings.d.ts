// The bindings that wasm-bindgen generates for `src/`.

declare module "peerchannel-bindings" {
  export default function init(options: {
    module_or_path: Response | Uint8Array;
  }): Promise<unknown>;
  export function start(level: string): void;
  export function call(id: number, command: string, payload: Uint8Array): void;
  export function release(id: number): void;
}
