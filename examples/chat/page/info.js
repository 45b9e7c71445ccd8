import {getCluster} from '/client/index.js'
import {byId, element} from './dom.js'

/** How often nodes exchange their load. */
const REFRESH_MS = 1_000

/** Shows the nodes and their load until the dialog is closed. */
export function showInfo(client) {
  const dialog = byId('info')
  dialog.showModal()
  const refresh = async () => {
    // `patienceMs` is how long to retry.
    const {leader, nodes} = await getCluster(client, {patienceMs: REFRESH_MS})
    const {url} = client.state
    byId('info-self').textContent = url ? `This page is connected to ${url}.` : 'This page is not connected.'
    byId('nodes').replaceChildren(
      ...nodes.map(({id, role, state, cpu, cores, connections, version, clientUrl}) => {
        const load = cpu === undefined ? '–' : `${Math.round(cpu * 100)} %`
        const cells = [
          `${id} ${clientUrl}`,
          id === leader ? 'leader' : role,
          state,
          load,
          cores || '–',
          connections,
          version,
        ]
        return element('tr', {}, ...cells.map((cell) => element('td', {textContent: cell})))
      }),
    )
  }
  const showFailure = () => {
    byId('info-self').textContent = 'The cluster can’t be reached.'
    byId('nodes').replaceChildren()
  }
  const tryRefresh = () => refresh().catch(showFailure)
  tryRefresh()
  const timer = setInterval(tryRefresh, REFRESH_MS)
  dialog.addEventListener('close', () => clearInterval(timer), {once: true})
}
