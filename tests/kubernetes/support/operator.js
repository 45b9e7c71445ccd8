// A person with a terminal and a namespace of their own. This works only in tests/kubernetes/sandbox.
import assert from 'node:assert/strict'
import {copyFileSync, mkdtempSync, readFileSync, symlinkSync} from 'node:fs'
import {isIPv6} from 'node:net'
import {join} from 'node:path'
import {fileURLToPath} from 'node:url'

import {until} from '../../browser/support/until.js'
import {Terminal} from '../../guides/support/terminal.js'

const {KUBERNETES_SANDBOX, KUBECONFIG} = process.env
assert.ok(KUBERNETES_SANDBOX, 'these tests use kubectl, so they run only in the sandbox')

export const ROOT = fileURLToPath(new URL('../../../', import.meta.url))

export const {version: VERSION} = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'))

/** The longest time for one step, such as a rollout of five pods. Only a failure takes that long. */
export const STEP_TIMEOUT_MS = 900_000

/** With the default requests, the pods of all tests would not fit a machine with two cores. */
export const SMALL_REQUESTS = '{requests: {cpu: 10m, memory: 64Mi}}'

export class Operator {
  #terminals = []
  #env

  /** Creates a namespace that enforces the Pod Security Standard `restricted`, and a folder that has `deploy`. */
  static async create(t, namespace) {
    const operator = new Operator(namespace)
    t.after(() => Promise.all(operator.#terminals.map((terminal) => terminal.close())))
    await operator.run(`kubectl create namespace ${namespace}
      kubectl label namespace ${namespace} pod-security.kubernetes.io/enforce=restricted
      kubectl config set-context --current --namespace ${namespace}`)
    return operator
  }

  constructor(namespace) {
    this.namespace = namespace
    this.cwd = mkdtempSync(join(KUBERNETES_SANDBOX, `${namespace}-`))
    this.#env = {...process.env, HOME: this.cwd, KUBECONFIG: join(this.cwd, 'kubeconfig')}
    copyFileSync(KUBECONFIG, this.#env.KUBECONFIG)
    symlinkSync(join(ROOT, 'deploy'), join(this.cwd, 'deploy'))
  }

  /** Pastes commands into a new terminal, which stays open until the test ends. */
  start(...commands) {
    const terminal = new Terminal(commands.join('\n'), {cwd: this.cwd, env: this.#env})
    this.#terminals.push(terminal)
    return terminal
  }

  /** Pastes commands into a new terminal, and returns their output. */
  async run(...commands) {
    const terminal = this.start(...commands)
    await terminal.waitForSuccess()
    await terminal.close()
    return terminal.output
  }

  async get(what) {
    return JSON.parse(await this.run(`kubectl get ${what} --output json`))
  }

  /** The names of the volumes, by their claims. */
  async volumes() {
    const {items} = await this.get('pvc')
    return Object.fromEntries(items.map(({metadata, spec}) => [metadata.name, spec.volumeName]))
  }

  async tokenSecret() {
    return atob((await this.get('secret repl')).data['token-secret'])
  }

  async serviceUrl(name = 'repl') {
    const {clusterIP} = (await this.get(`service ${name}`)).spec
    return `http://${isIPv6(clusterIP) ? `[${clusterIP}]` : clusterIP}:7375`
  }

  /** The cluster as this pod's node sees it, with the pod of each node. */
  async nodes(pod = 'repl-0') {
    const {nodes} = JSON.parse(await this.run(`kubectl exec ${pod} -- repl cluster status --output json`))
    return nodes.map((node) => ({...node, pod: node.peerAddr.split('.')[0]}))
  }

  /** Waits until the cluster consists of this many voters, which are all up. */
  untilVoters(count) {
    const isUpVoter = ({role, state}) => role !== 'learner' && state === 'up'
    return until(`${count} voters that are up`, async () => {
      const nodes = await this.nodes()
      return nodes.length === count && nodes.every(isUpVoter) && nodes
    })
  }

  /** Evicts a pod as `kubectl drain` does: it repeats the request while the disruption budget refuses it. */
  async evict(pod) {
    const {uid} = (await this.get(`pod ${pod}`)).metadata
    const eviction = JSON.stringify({apiVersion: 'policy/v1', kind: 'Eviction', metadata: {name: pod}})
    await this.run(`until echo '${eviction}' | kubectl create --raw /api/v1/namespaces/${this.namespace}/pods/${pod}/eviction --filename -
      do sleep 1; done`)
    await until(`a new pod ${pod}`, async () => (await this.get('pods')).items.every(({metadata}) => metadata.uid !== uid))
  }

  /** The errors in the logs of the current pods. */
  async loggedErrors() {
    const logs = await this.run('kubectl logs --selector app=repl --tail -1 --prefix')
    assert.match(logs, /"level":"INFO"/)
    return logs.split('\n').filter((line) => line.includes('"level":"ERROR"'))
  }
}
