// The entry point for Cloudflare Workers and Vercel's Edge Runtime. Their bundlers obey `browser` in package.json, which
// would leave out shared requests, although these are backends.
import {buildClient, type createClient as create} from './client/client.js'
import type {ClientOptions} from './client/options.js'
import {createSharing} from './publishing/sharing.js'

export * from './index.js'

export const createClient = ((options: ClientOptions) => buildClient(options, createSharing())) as typeof create
