import {readFileSync} from 'node:fs'

import {Accounts} from './accounts.js'
import {createApp} from './app.js'
import {Broker} from './broker.js'
import {Tokens} from './tokens.js'

const {
  PORT = '8080',
  HOST = '127.0.0.1',
  BROKERS = 'http://127.0.0.1:7375',
  SECRET_FILE,
  ACCOUNTS_FILE = 'accounts.json',
} = process.env
if (!SECRET_FILE) {
  console.error("SECRET_FILE must name the file with the brokers' token secret (--token-secret-file)")
  process.exit(2)
}

/** The brokers may still be starting, so retry for a minute. */
const RETRY = {patienceMs: 60_000}

// The broker ignores the trailing newline as well.
const tokens = new Tokens(readFileSync(SECRET_FILE, 'utf8').trim())
const brokers = BROKERS.split(',')
const broker = new Broker(brokers, tokens)
const app = createApp({accounts: new Accounts(ACCOUNTS_FILE), tokens, broker, brokers})
app.listen(Number(PORT), HOST, () => console.log(`the chat is at http://localhost:${app.address().port}/`))
await broker.createRoom('lobby', RETRY).catch((error) => console.error(`can't create the lobby: ${error.message}`))
