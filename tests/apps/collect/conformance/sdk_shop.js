// SPDX-License-Identifier: Apache-2.0
// A shop with OpenTelemetry's official SDK; its arguments name the mistakes that it makes.
const { metrics, trace, SpanKind } = require('@opentelemetry/api');
const { logs } = require('@opentelemetry/api-logs');
const { NodeSDK } = require('@opentelemetry/sdk-node');

const mistakes = process.argv.slice(2);
const attributesOf = {
  undeclared: { 'shop.coupon': 'X' },
  misspelt: { 'shop.metod': 'card' },
  type: { 'shop.weight': '3 kg' },
  value: { 'shop.method': 'cash' },
  sensitive: { 'shop.customer': 'Ada' },
  deprecated: { 'shop.till': 3 },
};

const sdk = new NodeSDK({ serviceName: 'web' });
sdk.start();
const unit = mistakes.includes('unit') ? 'order' : '{order}';
const orders = metrics.getMeter('shop').createCounter('shop.orders', { unit });
const name = mistakes.includes('span') ? 'shop.chekout' : 'shop.checkout';
for (let number = 0; number < 3; number++) {
  const order = { 'shop.order.id': `A-${number}` };
  // 2.0 leaves JavaScript as the integer 2.
  const attributes = Object.assign({ 'shop.weight': 2.0 }, order, ...mistakes.map((each) => attributesOf[each]));
  trace.getTracer('shop').startActiveSpan(name, { kind: SpanKind.SERVER, attributes }, (span) => {
    orders.add(1, mistakes.includes('series') ? order : {});
    logs.getLogger('shop').emit({ eventName: 'shop.order.placed', attributes: { 'shop.lines': 3, ...order } });
    span.end();
  });
}
sdk.shutdown();
