// SPDX-License-Identifier: Apache-2.0
// A JavaScript application whose telemetry is validated against a catalog.
// Requires heliograph's `cli` and `otel-grpc` extras.
//
//     cd examples/ci && npm install
//     heliograph collect --catalog ../shop/shop.yaml --strict -- npm test
//
// Misspell an attribute to see the report.
const { metrics, trace, SpanKind } = require('@opentelemetry/api');
const { NodeSDK } = require('@opentelemetry/sdk-node');

const sdk = new NodeSDK({ serviceName: 'orders' });
sdk.start();

const tracer = trace.getTracer('orders');
const orders = metrics.getMeter('orders').createCounter('shop.orders', { unit: '{order}' });

function checkout(id, lines) {
  const attributes = { 'shop.order.id': id, 'shop.method': 'card', 'shop.lines': lines };
  tracer.startActiveSpan('shop.checkout', { kind: SpanKind.SERVER, attributes }, (span) => {
    orders.add(1, { 'shop.method': 'card' });
    span.end();
  });
}

checkout('A-17', 3);
checkout('A-18', 1);
// Flush the remaining telemetry.
sdk.shutdown();
