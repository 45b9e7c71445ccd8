// Gives `npm install git+URL` the client's README in place of the broker's. npm packs the one at the root of its clone.
import {execFileSync} from 'node:child_process'
import {existsSync, realpathSync} from 'node:fs'
import {sep} from 'node:path'

// npm clones into its cache. Any other folder may be somebody's checkout, whose README must stay.
const cache = process.env.npm_config_cache ?? ''
const isClone = existsSync(cache) && process.cwd().startsWith(realpathSync(cache) + sep)

// npm runs `prepare` twice.
if (isClone && !existsSync('manual')) execFileSync(process.execPath, ['deploy/packages/readme.js', '.'])
