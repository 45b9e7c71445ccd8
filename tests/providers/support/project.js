import {mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import {fileURLToPath} from 'node:url'

const PACKAGES = fileURLToPath(new URL('../node_modules', import.meta.url))
const CLIENT = fileURLToPath(new URL('../../../clients/ts', import.meta.url))

/** Creates a project with these files, the providers' libraries and the TypeScript client. Returns its folder. */
export function createProject(t, files) {
  const folder = mkdtempSync(join(tmpdir(), 'repl-provider-'))
  t.after(() => rmSync(folder, {recursive: true}))

  mkdirSync(join(folder, 'node_modules/@repl-broker'), {recursive: true})
  symlinkSync(CLIENT, join(folder, 'node_modules/@repl-broker/client'))
  for (const name of readdirSync(PACKAGES)) symlinkSync(join(PACKAGES, name), join(folder, 'node_modules', name))
  for (const [name, text] of Object.entries(files)) writeFileSync(join(folder, name), text)
  return folder
}
