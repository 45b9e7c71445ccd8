import {checkOptions} from '../basics/known-options.js'
import type {Cluster} from '../protocol/message.js'
import {REQUEST_OPTION_NAMES, type RequestOptions} from '../requests/request.js'
import type {AnyClient} from './topics.js'

/** The cluster as one of its nodes sees it. */
export async function getCluster(client: AnyClient, options: RequestOptions = {}): Promise<Cluster> {
  checkOptions('getCluster', options, REQUEST_OPTION_NAMES)
  return (await client.request({path: '/cluster', expects: 'nodes', ...options})).body as Cluster
}
