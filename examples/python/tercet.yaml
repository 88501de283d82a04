# With each deployment or rollback, run: tercet apply -f tercet.yaml --prune
# With TERCET_PREVIEW set, to a name such as tercet-example-python-pr-12, that applies a preview instead of production.

# The application's name. No other application of the cluster may have it.
source: "tercet-example-python"
# Refuse a change that would run messages again, or leave them without a handler.
strict: true
topics:
  - name: orders
    # A message that no worker receives within seven days is lost. Handled messages use disk space for as long.
    retentionDefaultSeconds: 604800
groups:
  - topic: orders
    name: process-order
    # A failing message is retried for about two hours, and then kept for seven days as a dead letter.
    maxDeliveries: 32
    park: true
    parkedRetentionSeconds: 604800
