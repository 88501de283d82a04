paths:
  /v1/cluster/reset-date:
    post:
      tags: [cluster]
      operationId: resetDate
      summary: Lowers a date that wrong clocks have left ahead, and resumes the schedules. It is safe to repeat. 412 unless a majority of the clocks agrees.
      responses:
        "204": {description: The date is that of the nodes' clocks.}
        default: {$ref: "#/components/responses/Error"}
