/** Whether one version is lower than another. Two strings of digits compare as exact integers. */
export function isOlder(one: number | string, other: number | string): boolean {
  return isDigits(one) && isDigits(other) ? BigInt(one) < BigInt(other) : one < other
}

function isDigits(version: unknown): boolean {
  return typeof version === 'string' && /^\d+$/.test(version)
}
