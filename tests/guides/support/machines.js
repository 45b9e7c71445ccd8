// Machines on a private network, for a test that runs in `testInOwnNetwork`. Each has its own network, mounts and processes, so
// commands can use real paths and users without changing the host.
import {fileURLToPath} from 'node:url'

import {REPL_BINARY} from '../../browser/support/broker.js'
import {Shell} from '../../browser/support/shell.js'
import {until} from '../../browser/support/until.js'

const DEPLOY = fileURLToPath(new URL('../../../deploy', import.meta.url))
const SYSTEMCTL = fileURLToPath(new URL('systemctl', import.meta.url))

/** The test's own addresses. Its connections to the machines come from the proxy's address. */
const PROXY_HOST = '10.0.0.10'
export const APPLICATION_HOST = '10.0.0.20'

const HOSTS_FILE = `127.0.0.1 localhost events.example\n${APPLICATION_HOST} app.example`

/** `overlay FOLDER…` keeps all further changes to these folders in memory. */
const OVERLAY = `mount -t tmpfs -o mode=755 tmpfs /run
overlay() {
  for folder; do
    mkdir -p /run/upper$folder /run/work$folder
    mount -t overlay -o lowerdir=$folder,upperdir=/run/upper$folder,workdir=/run/work$folder overlay $folder
  done
}`

/** Stands for the certificate of a public authority. */
const PUBLIC_CERTIFICATE = `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=events.example \
  -addext subjectAltName=DNS:events.example,DNS:app.example -addext basicConstraints=CA:FALSE -keyout public.key -out public.pem
cat public.pem public.key >/etc/ssl/events.pem`

/**
 * Creates the network, and returns the operator's terminal. The proxies and the application run beside it.
 *
 * @param {import('node:test').TestContext} t
 * @param {Record<string, string>} env
 */
export async function startWorkstation(t, env) {
  const terminal = new Shell(t, env)
  await terminal.run(`${OVERLAY}
    overlay /etc/ssl
    echo '${HOSTS_FILE}' >/run/hosts
    mount --bind /run/hosts /etc/hosts
    ip link add name lan address 02:00:00:00:00:01 type bridge
    ${bringUp('lan')}
    ip address add ${PROXY_HOST}/24 dev lan
    ip address add ${APPLICATION_HOST}/24 dev lan
    ${PUBLIC_CERTIFICATE}`)
  return terminal
}

/**
 * Starts a machine with what the Debian package installs, and returns root's terminal there. All of its processes end with the test.
 * This changes the workstation's network, so call it before opening a browser.
 *
 * @param {import('node:test').TestContext} t
 * @param {Shell} workstation
 * @param {string} host
 */
export async function startMachine(t, workstation, host) {
  const launcher = 'unshare --net --pid --mount-proc --kill-child env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin'.split(' ')
  const terminal = new Shell(t, {}, launcher)
  await terminal.run(`${OVERLAY}
    overlay /etc /usr/local/bin
    echo '${HOSTS_FILE}' >/etc/hosts
    cat '${workstation.dir}/public.pem' >/etc/ssl/certs/ca-certificates.crt
    install /dev/null /usr/local/bin/repl
    mount --bind '${REPL_BINARY}' /usr/local/bin/repl
    install '${SYSTEMCTL}' /usr/local/bin
    install -D -t /etc/systemd/system '${DEPLOY}/systemd/repl.service'
    sh '${DEPLOY}/debian/postinst' configure
    for folder in /var/lib /var/log /var/backups; do mount -t tmpfs -o mode=755 tmpfs $folder; done
    journalctl() { tail -n 50 /var/log/repl.log; }`)

  const link = `to-${host}`
  await workstation.run(`ip link add name ${link} master lan type veth peer name eth0 netns ${terminal.pid}
    ${bringUp(link)}`)
  await terminal.run(`ip link set lo up; ip link set eth0 up; ip address add ${host}/24 dev eth0`)

  // The kernel may announce a carrier up to a second late, which a browser would take for a change of the network.
  for (const name of [link, 'lan']) {
    await until(`the carrier of ${name}`, async () => (await workstation.run(`ip link show dev ${name}`)).includes('state UP'))
  }
  return terminal
}

/**
 * Returns the commands that bring an interface up without an IPv6 link-local address. That address would appear up to two seconds
 * later, after duplicate address detection, and Chromium would then cancel its requests with ERR_NETWORK_CHANGED.
 *
 * @param {string} name
 */
function bringUp(name) {
  return `ip link set dev ${name} addrgenmode none; ip link set dev ${name} up`
}
