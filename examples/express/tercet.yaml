# With each deployment or rollback, run: tercet apply -f tercet.yaml --prune
# With TERCET_PREVIEW set, to a name such as tercet-example-express-pr-12, that applies a preview instead of production.

# The application's name. No other application of the cluster may have it.
source: "tercet-example-express"
topics:
  - name: orders
vercel:
  - file: tercet.triggers.json
    app: {env: APP_URL}
    secret: {env: TERCET_WEBHOOK_SECRET}
    # The delay between retries doubles up to this. After the last one, the message is kept as a dead letter.
    retryAfterMaxSeconds: 3600
    maxDeliveries: 16
