import type {Cluster} from './message.js'
import type {AnyClient, RequestOptions} from './topics.js'

/** The cluster as one of its nodes sees it. */
export async function getCluster(client: AnyClient, options: RequestOptions = {}): Promise<Cluster> {
  return (await client.request({path: '/cluster', expects: 'nodes', ...options})).body as Cluster
}
