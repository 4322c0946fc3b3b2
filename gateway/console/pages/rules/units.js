// The unit in which a rule has the numbers of a value. It stays when a device's page shows another.

import { describedOf, settableOf } from "./names.js";
import { actionsOf, addressOf, sourceRef, targetRef, unitsOf } from "./spec.js";

/** @import { ValueRef } from "./spec.js" */

/** In place of a unit: that of each device. */
const REPORTED = "reported";

/** @param {any} rule */
const readRefs = (rule) => Object.values(rule.values ?? {}).map(sourceRef);

/** @param {any} rule */
const usedRefs = (rule) => [...readRefs(rule), ...actionsOf(rule).filter((action) => action.set).map(targetRef)];

/**
 * A value with `*` includes those of the same name.
 * @param {any} rule
 * @param {ValueRef} ref
 */
function sharingUnit(rule, ref) {
  const namesakes = usedRefs(rule).filter(({ value }) => value === ref.value);
  const hasWildcard = [ref, ...namesakes].some(({ device }) => device === "*");
  return namesakes.filter(({ device }) => hasWildcard || device === ref.device);
}

/**
 * @param {any} rule
 * @param {ValueRef} ref
 * @returns {string | undefined}
 */
export function unitOf(rule, ref) {
  const written = sharingUnit(rule, ref).map((shared) => unitsOf(rule)?.[addressOf(shared)]).find(Boolean);
  if (written && written !== REPORTED) return written;
  const settable = settableOf(ref);
  if (settable?.unit && ref.device !== "*") return settable.deviceUnit ?? settable.unit;
  return written || rule.units?.["*"] ? undefined : describedOf(ref).unit;
}

/**
 * The unit of what an alias gives, such as `Wh` for the integral of a power.
 * @param {any} rule
 * @param {string} alias
 */
export function aliasUnit(rule, alias) {
  const source = rule.values?.[alias];
  const unit = source && unitOf(rule, sourceRef(source));
  if (!unit || !source.integrate) return unit;
  return /(W|A|var)$/.test(unit) ? `${unit}h` : `${unit} × h`;
}

/**
 * Gives a value the unit that was shown when the user chose it. Call it before the value is added to the rule.
 * @param {any} rule
 * @param {ValueRef} ref
 * @param {string} [shown]
 */
export function rememberUnit(rule, ref, shown = describedOf(ref).unit ?? settableOf(ref)?.unit) {
  const [shared] = sharingUnit(rule, ref);
  const unit = shared ? unitOf(rule, shared) : shown;
  rule.units = { ...rule.units, [addressOf(ref)]: unit };
}

/**
 * The rule with the units that the form names, and without those of values that have been removed.
 * @param {any} rule
 */
export function withUnits(rule) {
  const kept = ["*", ...usedRefs(rule).map(addressOf)].map((key) => [key, rule.units?.[key]]);
  const named = usedRefs(rule).map((ref) => [addressOf(ref), unitOf(rule, ref)]);
  const entries = [...kept, ...named].filter(([, unit]) => unit);
  return { ...rule, units: entries.length > 0 ? Object.fromEntries(entries) : undefined };
}
