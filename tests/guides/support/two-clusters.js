// The time series of two clusters in one Prometheus. Their nodes have the same numbers and addresses, so only the labels that
// identify a cluster tell them apart.

/** The target labels that a PodMonitor with `jobLabel: app` gives the pods of a release. */
const podMonitor = (namespace, release) => ({namespace, job: release, container: 'repl', endpoint: 'metrics'})

/** The target labels of two clusters, in each way of scraping them. All clusters differ, so one Prometheus can have all of them. */
export const LAYOUTS = {
  'two jobs': [{job: 'production'}, {job: 'staging'}],
  'two groups of targets in one job': [{job: 'repl', cluster: 'production'}, {job: 'repl', cluster: 'staging'}],
  'a group without labels beside one with a label': [{job: 'repl'}, {job: 'repl', cluster: 'test'}],
  'two namespaces': [podMonitor('production', 'repl'), podMonitor('staging', 'repl')],
  'two releases in one namespace': [podMonitor('shop', 'chat'), podMonitor('shop', 'orders')],
  'two Kubernetes clusters': [{...podMonitor('shop', 'repl'), cluster: 'east'}, {...podMonitor('shop', 'repl'), cluster: 'west'}],
}

export const NODES = [1, 2, 3]

/** The labels of a node's target. */
export function targetLabels(cluster, node) {
  return {...cluster, instance: `10.0.0.${node}:7377`, ...(cluster.container && {pod: `${cluster.job}-${node - 1}`})}
}

/** The labels that identify a cluster. */
export function identity({cluster, namespace, job}) {
  return {...(cluster && {cluster}), ...(namespace && {namespace}), job}
}

/** Adds labels to a series such as `up` or `repl_node_up{node="2"}`. */
export function withLabels(series, labels) {
  const [name, own] = series.split(/[{}]/)
  const added = Object.entries(labels).map(([label, value]) => `${label}="${value}"`)
  return `${name}{${(own ? [own, ...added] : added).join(',')}}`
}
