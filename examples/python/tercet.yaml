source: shop
topics:
  - {name: orders, retentionDefaultSeconds: 604800}
  - {name: emails, retentionDefaultSeconds: 604800}
groups:
  - {topic: orders, name: process-order, maxDeliveries: 32}
  - {topic: emails, name: send-email, maxDeliveries: 3}
schedules:
  - name: stocktaking
    topic: emails
    cron: "0 9 * * MON"
    body: '{"to": "team@example.com", "subject": "Count the stock"}'
