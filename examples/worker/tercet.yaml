source: shop
topics:
  - {name: orders, retentionDefaultSeconds: 604800}
  - {name: emails, retentionDefaultSeconds: 604800}
groups:
  - {topic: orders, name: process-order, maxDeliveries: 32}
  - {topic: emails, name: send-email, maxDeliveries: 10}
schedules:
  - name: stock-reminder
    topic: emails
    cron: "0 9 * * MON"
    body: '{"to": "warehouse@example.com", "subject": "Count the stock"}'
