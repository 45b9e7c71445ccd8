/** `HS256` signs with a shared secret. `EdDSA`, `ES256` and `RS256` sign with a private key. */
export type SigningAlgorithm = 'HS256' | 'EdDSA' | 'ES256' | 'RS256'

/** What Web Crypto needs to import a key, and to sign with it. */
const PARAMETERS = {
  HS256: {name: 'HMAC', hash: 'SHA-256'},
  EdDSA: {name: 'Ed25519'},
  ES256: {name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256'},
  RS256: {name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-256'},
}

const SECRET_BYTES_MIN = 32

/** What a node ignores around a secret: a byte-order mark, and the whitespace of ASCII. */
const PADDING = /^(\xef\xbb\xbf)?[ \t\n\f\r]*|[ \t\n\f\r]+$/g

/** What a node trims from an environment variable: all Unicode whitespace, such as a pasted no-break space. */
const VARIABLE_PADDING = /^\ufeff*\p{White_Space}*|\p{White_Space}+$/gu

/** Some readers of `.env` files leave the quotes in a variable. */
const QUOTED = /^(["'])(.*)\1$/s

/** How many imported keys are kept. Importing an RSA key takes longer than signing with it. */
const IMPORTED_KEYS_MAX = 16

const importedKeys = new Map<string, CryptoKey>()

/**
 * Signs a text. The key is trimmed in the same way as on a node: a string like an environment variable, and bytes like
 * a secret file. Error messages never contain the key.
 */
export async function sign(text: string, key: string | Uint8Array, algorithm: SigningAlgorithm): Promise<Uint8Array> {
  const parameters = PARAMETERS[algorithm]
  if (!parameters) throw new TypeError(`the algorithm must be one of ${Object.keys(PARAMETERS).join(', ')}`)

  const id = typeof key === 'string' ? `${algorithm} text ${key}` : `${algorithm} bytes ${binaryString(key)}`
  let imported = importedKeys.get(id)
  if (!imported) {
    const content = binaryString(typeof key === 'string' ? variableValue(key) : key)
    imported = await (algorithm === 'HS256' ? importSecret(content) : importPrivateKey(content, algorithm))
    if (importedKeys.size >= IMPORTED_KEYS_MAX) importedKeys.clear()
    importedKeys.set(id, imported)
  }
  return new Uint8Array(await crypto.subtle.sign(parameters, imported, new TextEncoder().encode(text)))
}

/** Converts data to a string with one character for each byte, as `btoa` expects. */
export function binaryString(data: string | Uint8Array): string {
  const bytes = typeof data === 'string' ? new TextEncoder().encode(data) : data
  let text = ''
  for (const byte of bytes) text += String.fromCharCode(byte)
  return text
}

function variableValue(text: string): string {
  return text.replace(VARIABLE_PADDING, '').replace(QUOTED, '$2').replace(VARIABLE_PADDING, '')
}

function importSecret(content: string): Promise<CryptoKey> {
  const secret = content.replace(PADDING, '')
  if (secret.startsWith('-----')) {
    throw new TypeError('this is a key in PEM format, not a secret: name the `algorithm` of a private key')
  }
  if (secret.length < SECRET_BYTES_MIN) {
    throw new TypeError(
      `the secret has ${secret.length} bytes, but needs ${SECRET_BYTES_MIN}: try \`openssl rand -hex 32\``,
    )
  }
  return crypto.subtle.importKey('raw', bytesOf(secret), PARAMETERS.HS256, false, ['sign'])
}

async function importPrivateKey(pem: string, algorithm: SigningAlgorithm): Promise<CryptoKey> {
  const base64 = /-----BEGIN PRIVATE KEY-----([^-]+)/.exec(pem)?.[1]
  if (!base64) {
    throw new TypeError(`${algorithm} needs PEM with "BEGIN PRIVATE KEY": \`openssl pkey\` converts other private keys`)
  }

  try {
    // In variables, line breaks are often written as `\n`.
    const der = bytesOf(atob(base64.replace(/\s|\\[rn]/g, '')))
    return await crypto.subtle.importKey('pkcs8', der, PARAMETERS[algorithm], false, ['sign'])
  } catch (cause) {
    throw new TypeError(`the private key is damaged, or not one for ${algorithm}`, {cause})
  }
}

function bytesOf(binary: string): Uint8Array<ArrayBuffer> {
  return Uint8Array.from(binary, (character) => character.charCodeAt(0))
}
