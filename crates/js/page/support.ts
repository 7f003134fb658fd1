// Waits, random ids, and storage that the browser may deny.

export function ignore(): void {}

export function delay(milliseconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

/** Returns 16 random hex digits. */
export function randomId(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(8));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

type Area = "localStorage" | "sessionStorage";

export function load(area: Area, name: string): string {
  try {
    return window[area].getItem(`peerchannel page ${name}`) ?? "";
  } catch {
    return "";
  }
}

export function save(area: Area, name: string, value: string): void {
  try {
    window[area].setItem(`peerchannel page ${name}`, value);
  } catch {
    // The value then lasts until the page is unloaded.
  }
}
