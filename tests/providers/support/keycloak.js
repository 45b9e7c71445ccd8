import assert from 'node:assert/strict'
import {randomUUID} from 'node:crypto'

import {freePorts} from '../../browser/support/broker.js'
import {Terminal} from '../../guides/support/terminal.js'

export const REALM = 'shop'

const SECRET = randomUUID()

/** The real Keycloak, with one realm in an in-memory database. */
export class Keycloak {
  constructor(port) {
    this.url = `http://127.0.0.1:${port}`
    this.issuer = `${this.url}/realms/${REALM}`
  }

  static async start(t) {
    const port = await freePorts()
    const env = {
      ...process.env,
      KC_BOOTSTRAP_ADMIN_CLIENT_ID: 'admin',
      KC_BOOTSTRAP_ADMIN_CLIENT_SECRET: SECRET,
      // The server is too short-lived for optimised code to pay for its compilation.
      JAVA_OPTS_APPEND: '-XX:TieredStopAtLevel=1',
    }
    const command = `bin/kc.sh start-dev --db=dev-mem --http-host=127.0.0.1 --http-port=${port}`
    const terminal = new Terminal(command, {cwd: process.env.KEYCLOAK, env})
    t.after(() => terminal.close())
    await terminal.waitForOutput('Listening on')

    const keycloak = new Keycloak(port)
    await keycloak.#admin('POST', '', {realm: REALM, enabled: true, organizationsEnabled: true, accessTokenLifespan: 3600})
    await keycloak.#createOrganizationScope()
    return keycloak
  }

  /** Creates a public client, or with `isMachine` a service account. `audience` adds an audience mapper. */
  async createClient(clientId, {audience, isMachine = false} = {}) {
    const config = {'included.custom.audience': audience, 'access.token.claim': 'true'}
    const mapper = {name: 'audience', protocol: 'openid-connect', protocolMapper: 'oidc-audience-mapper', config}
    const kind = isMachine
      ? {serviceAccountsEnabled: true, secret: SECRET}
      : {publicClient: true, redirectUris: ['*'], webOrigins: ['*'], directAccessGrantsEnabled: true}
    await this.send('POST', '/clients', {clientId, ...kind, protocolMappers: audience ? [mapper] : []})
  }

  /** Creates a user whose password is their name. */
  async createUser(name) {
    const profile = {username: name, email: `${name}@users.example`, firstName: name, lastName: name, enabled: true}
    return {name, id: await this.send('POST', '/users', {...profile, credentials: [{type: 'password', value: name}]})}
  }

  createOrganization(alias) {
    return this.send('POST', '/organizations', {name: alias, alias, domains: [{name: `${alias}.example`}]})
  }

  /** Sends a request to the admin API of the realm. Returns the id of what it has created. */
  send(method, path, body) {
    return this.#admin(method, `/${REALM}${path}`, body)
  }

  /** The tokens that a client gets for a user's password, or without a user for its own secret. */
  async tokens(clientId, user, realm = REALM) {
    const grant = user
      ? {grant_type: 'password', username: user.name, password: user.name, scope: 'openid'}
      : {grant_type: 'client_credentials', client_secret: SECRET}
    const body = new URLSearchParams({client_id: clientId, ...grant})
    const response = await fetch(`${this.url}/realms/${realm}/protocol/openid-connect/token`, {method: 'POST', body})
    assert.ok(response.ok, await response.clone().text())
    return response.json()
  }

  /** Creates the guide's client scope, and makes it a default scope of new clients. */
  async #createOrganizationScope() {
    const config = {'claim.name': 'organization', 'multivalued': 'true', 'jsonType.label': 'String', 'access.token.claim': 'true'}
    const mapper = {name: 'organization', protocol: 'openid-connect', protocolMapper: 'oidc-organization-membership-mapper', config}
    const scope = {name: 'organization:*', protocol: 'openid-connect', attributes: {'include.in.token.scope': 'true'}}
    const id = await this.send('POST', '/client-scopes', {...scope, protocolMappers: [mapper]})
    await this.send('PUT', `/default-default-client-scopes/${id}`)
  }

  async #admin(method, path, body) {
    const {access_token: token} = await this.tokens('admin', undefined, 'master')
    const headers = {'Authorization': `Bearer ${token}`, 'Content-Type': 'application/json'}
    const response = await fetch(`${this.url}/admin/realms${path}`, {method, headers, body: JSON.stringify(body)})
    assert.ok(response.ok, `${method} ${path}: ${await response.text()}`)
    return response.headers.get('Location')?.split('/').at(-1)
  }
}
