// A table whose rows are updated in place. On a phone, each row is a card.

import {button} from './components.js'
import {Rows, h, setAttributes, setChildren} from './dom.js'

/**
 * @typedef {object} Column
 * @property {string} name
 * @property {(item: any) => import('./components.js').Child | import('./components.js').Child[]} cell
 * @property {'number' | 'long' | 'actions'} [kind]
 * @property {(one: any, other: any) => number} [compare] Makes it sortable: numbers descending, texts ascending.
 */

/** @param {string} label @param {Column[]} columns @param {(item: any) => unknown} keyOf */
export function table(label, columns, keyOf) {
  let items = []
  let sorted = columns.find(({compare}) => compare)
  const heads = columns.map((column) => h('th', {scope: 'col', class: column.kind}, column.compare
    ? button(column.name, () => draw(column))
    : h('span', {class: column.kind === 'actions' && 'visually-hidden'}, column.name)))
  const body = h('tbody')
  const grid = h('table', {'aria-label': label, hidden: true}, h('thead', {}, h('tr', {}, ...heads)), body)
  const empty = h('p', {class: 'empty', hidden: true})
  const cellOf = ({name, kind}, n) => (n ? h('td', {class: kind, 'data-label': name}) : h('th', {class: kind, scope: 'row'}))
  const rows = new Rows(body, () => ({element: h('tr', {}, ...columns.map(cellOf))}), ({element}, item) =>
    columns.forEach(({cell}, n) => setChildren(element.cells[n], ...[cell(item)].flat())))

  function draw(by) {
    sorted = by
    columns.forEach((column, n) => setAttributes(heads[n], {'aria-sort': column === by && (by.kind === 'number' ? 'descending' : 'ascending')}))
    rows.show(by ? items.toSorted(by.compare) : items, keyOf)
  }

  return {
    element: h('div', {class: 'table'}, grid, empty),
    /** @param {any[]} newItems @param {string} [emptyText] */
    show(newItems, emptyText) {
      items = newItems
      setAttributes(grid, {hidden: items.length === 0})
      setAttributes(empty, {hidden: items.length > 0 || !emptyText})
      setChildren(empty, emptyText)
      draw(sorted)
    },
  }
}
