/** The origin of the page or its worker; `undefined` outside of a browser. */
export function pageOrigin(): string | undefined {
  return globalThis.location?.origin
}

/** Whether a browser applies CORS to requests to this address. */
export function isCrossOrigin(url: string): boolean {
  const origin = pageOrigin()
  return !!origin && url.includes('//') && !`${url}/`.startsWith(`${origin}/`)
}
