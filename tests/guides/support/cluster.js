import {freePorts} from '../../browser/support/broker.js'
import {until} from '../../browser/support/until.js'

/** Three voters, each started with a guide's command for one broker, whose secret is in the file `secret`. */
export class Cluster {
  /** @type {{url: string, commands: string, terminal: import('./terminal.js').Terminal}[]} */
  nodes = []
  #workspace
  #token = ''

  /**
   * @param {import('./workspace.js').Workspace} workspace Its broker is the first node.
   * @param {string} commands The last one runs the broker.
   */
  static async start(workspace, commands) {
    const cluster = new Cluster()
    cluster.#workspace = workspace
    const seed = `export REPL_BOOTSTRAP=true\n${commands}`
    cluster.nodes.push({url: workspace.brokerUrl, commands: seed, terminal: await workspace.startBroker(seed)})

    const peer = `127.0.0.1:${Number(new URL(workspace.brokerUrl).port) + 1}`
    for (const port of [await freePorts(), await freePorts()]) {
      const joiner = `export REPL_JOIN=${peer} REPL_LISTEN=127.0.0.1:${port} REPL_DATA_DIR=node-${port}\n${commands}`
      cluster.nodes.push({url: `http://127.0.0.1:${port}`, commands: joiner, terminal: workspace.runInTerminal(joiner)})
    }

    cluster.#token = await cluster.sign("--admin --service --manage '**' --publish '**' --subscribe '**'")
    await cluster.#allReady()
    return cluster
  }

  /** Returns a token with these flags of `repl token create`. */
  async sign(flags) {
    const terminal = this.#workspace.runInTerminal(`repl token create --secret-file secret ${flags}`)
    await terminal.waitForSuccess()
    return terminal.output.trim()
  }

  /** Waits until one of these nodes says that it leads. */
  leader(nodes = this.nodes) {
    return until('a leader', async () => {
      for (const node of nodes) {
        const {leader, nodes: members} = await this.request(node, 'GET', '/cluster')
        if (members.find(({id}) => id === leader)?.clientUrl === node.url) return node
      }
    })
  }

  /** Starts a node that was killed, and waits until the cluster can lose another. */
  async restart(node) {
    node.terminal = this.#workspace.runInTerminal(node.commands)
    await this.#allReady()
  }

  /** Sends a request with every permission. */
  async request({url}, method, path, body) {
    const headers = {Authorization: `Bearer ${this.#token}`, 'Content-Type': 'application/json'}
    const response = await fetch(url + path, {method, headers, body: JSON.stringify(body)})
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${await response.text()}`)
    return response.status === 204 ? undefined : response.json()
  }

  async #allReady() {
    for (const {url} of this.nodes) await until(`the node at ${url}`, async () => (await fetch(`${url}/readyz`)).ok)
    await until('three voters', async () => {
      const {nodes} = await this.request(this.nodes[0], 'GET', '/cluster')
      return nodes.filter(({role}) => role !== 'learner').length === 3
    })
  }
}
