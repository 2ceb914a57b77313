// The time of the gateway, which can differ from the browser's.

/** How often `clock.coarse` changes, in seconds. */
const COARSE_STEP = 10;
/** Smaller differences, in seconds, can be due to latency. */
const TOLERANCE = 2;

/** In seconds since the Unix epoch. `coarse` is for texts that only show minutes. */
export const clock = $state({ now: Date.now() / 1000, coarse: Date.now() / 1000 });
/** How far the browser's clock is behind, in seconds. */
let offset = $state(0);

/** Like `clock.now`, but doesn't make its caller run again every second. */
export const gatewayTime = () => Date.now() / 1000 + offset;

function tick() {
  const now = gatewayTime();
  [clock.now, clock.coarse] = [now, Math.round(now / COARSE_STEP) * COARSE_STEP];
}

export function startClock(): () => void {
  const timer = setInterval(tick, 1_000);
  return () => clearInterval(timer);
}

export function setClock(time: number) {
  if (Math.abs(time - gatewayTime()) > TOLERANCE) offset = time - Date.now() / 1000;
  tick();
}

/** The seconds since a result of `Date.now()`. */
export function secondsSince(browserTime: number): number {
  return clock.now - offset - browserTime / 1000;
}
