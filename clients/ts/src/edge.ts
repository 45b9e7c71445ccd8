// The entry point for Cloudflare Workers and Vercel's Edge Runtime. Their bundlers obey `browser` in package.json, which
// would leave out combined requests, although these are backends.
import {buildClient, type createClient as create} from './client/client.js'
import type {ClientOptions} from './client/options.js'
import {createCombining} from './publishing/combining.js'

export * from './index.js'

export const createClient = ((options: ClientOptions) => buildClient(options, createCombining())) as typeof create
