import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {onTestFinished} from 'vitest'

/** A folder with these files, which is removed after the test. */
export function folderWith(files: Record<string, string | Uint8Array> = {}): string {
  const folder = mkdtempSync(join(tmpdir(), 'repl-'))
  onTestFinished(() => rmSync(folder, {recursive: true}))
  for (const [name, content] of Object.entries(files)) writeFileSync(join(folder, name), content, {mode: 0o600})
  return folder
}
