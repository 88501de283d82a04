openapi: 3.1.0
info:
  title: Tercet
  summary: Administration and queue protocol of a Tercet node.
  description: >-
    Any node serves any request; a follower forwards it to the leader and never redirects. The queue protocol below
    /api/v3 is that of Vercel Queues, with extensions. Responses echo or generate X-Request-Id, and have Tercet-Role, which
    is "leader; cluster=ID" or "follower; cluster=ID". A GET below /v1/topics with ?stale=true reads this node's copy of the
    state: it needs no quorum and may lack recent changes.
  version: "1"
  license: {name: Apache-2.0, identifier: Apache-2.0}
servers:
  - url: http://127.0.0.1:7301
security:
  - {}
  - bearer: []
tags:
  - {name: queue, description: "The queue protocol: send, receive, acknowledge."}
  - {name: messages, description: Stored messages and dead letters.}
  - {name: topics}
  - {name: groups}
  - {name: subscriptions}
  - {name: schedules}
  - {name: cluster}
  - {name: tokens}
  - {name: acl, description: Users of the Valkey port.}
  - {name: node}
  - {name: console, description: Serves the web console and may change between releases.}
paths:
  /v1/openapi.yaml:
    get:
      tags: [node]
      operationId: openAPIYAML
      summary: This document, as YAML.
      security: [{}]
      responses:
        "200": {description: The document., content: {application/yaml: {}}}
  /v1/openapi.json:
    get:
      tags: [node]
      operationId: openAPIJSON
      summary: This document, as JSON.
      security: [{}]
      responses:
        "200": {description: The document., content: {application/json: {schema: {type: object}}}}

  /v1/node:
    get:
      tags: [node]
      operationId: showNode
      summary: This node's own view; never forwarded.
      responses:
        "200": {$ref: "#/components/responses/Node"}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster:
    get:
      tags: [cluster]
      operationId: showCluster
      summary: The cluster as this node sees it.
      responses:
        "200": {$ref: "#/components/responses/Cluster"}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/members:
    post:
      tags: [cluster]
      operationId: addMember
      summary: Admits a joining node, now or within a day. Does not wait for it to catch up.
      requestBody: {$ref: "#/components/requestBodies/Member"}
      responses:
        "200": {$ref: "#/components/responses/Cluster"}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/members/{id}:
    parameters: [{$ref: "#/components/parameters/node"}]
    delete:
      tags: [cluster]
      operationId: removeMember
      summary: Removes a node. 412 if that would lose the quorum because another node is down.
      responses:
        "200": {$ref: "#/components/responses/Cluster"}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/members/{id}/replace:
    parameters: [{$ref: "#/components/parameters/node"}]
    post:
      tags: [cluster]
      operationId: replaceMember
      summary: Removes the member and admits a new node with the same ID. 412 if that would lose the quorum.
      responses:
        "200": {$ref: "#/components/responses/Cluster"}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/transfer:
    post:
      tags: [cluster]
      operationId: transferLeadership
      summary: Transfers leadership to the named node, or else to the most up-to-date one.
      requestBody: {$ref: "#/components/requestBodies/Member"}
      responses:
        "200": {$ref: "#/components/responses/Cluster"}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/finalize:
    post:
      tags: [cluster]
      operationId: finalizeCluster
      summary: Raises the feature level to the highest that all members support, after an upgrade. 412 while a member is unreachable.
      responses:
        "200": {$ref: "#/components/responses/Cluster"}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/scrub:
    get:
      tags: [cluster]
      operationId: getScrubs
      summary: Reports each member's current and last scrub, and its repairs. It needs no quorum.
      responses:
        "200":
          description: Each member's scrubs and repairs.
          content: {application/json: {schema: {$ref: "#/components/schemas/Scrubs"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      tags: [cluster]
      operationId: startScrubs
      summary: Starts a new pass on every member that responds. A member has finished once its last.startedAt is not before the now of this response.
      responses:
        "200":
          description: Each member's scrubs and repairs.
          content: {application/json: {schema: {$ref: "#/components/schemas/Scrubs"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/lost:
    post:
      tags: [cluster]
      operationId: declareLost
      summary: Counts the messages in a damaged payload file that no member can read, and with force removes them. 412 unless every member responds.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/DeclareLost"}}}
      responses:
        "200":
          description: The number of messages, by topic.
          content: {application/json: {schema: {$ref: "#/components/schemas/DeclaredLost"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/cluster/zones:
    put:
      tags: [cluster]
      operationId: setIntendedZones
      summary: Sets how many zones durability all requires. 412 if the cluster has more voters than that.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Zones"}}}
      responses:
        "200": {$ref: "#/components/responses/Cluster"}
        default: {$ref: "#/components/responses/Error"}
  /v1/clock/advance:
    post:
      tags: [cluster]
      operationId: advanceClock
      summary: Advances the virtual clock, stepping through each due time. 404 without --virtual-clock.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Advance"}}}
      responses:
        "200": {description: Done., content: {application/json: {schema: {$ref: "#/components/schemas/Advance"}}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/tokens:
    get:
      tags: [tokens]
      operationId: listTokens
      summary: The cluster's tokens, and those of this node's configuration.
      responses:
        "200": {description: The list., content: {application/json: {schema: {$ref: "#/components/schemas/Tokens"}}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      tags: [tokens]
      operationId: createToken
      summary: Creates a token. The first token turns authentication on.
      description: >-
        409 if the name is taken. 412 if the first token is not a non-expiring admin token, or a node's Valkey port needs no login.
        To rotate a token, create another and then revoke the old one.
      parameters:
        - {name: allowOpenValkey, in: query, schema: {type: boolean}, description: Create the first token although a Valkey port needs no login.}
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/NewToken"}}}
      responses:
        "201": {description: Created., content: {application/json: {schema: {$ref: "#/components/schemas/CreatedToken"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/tokens/{name}:
    parameters: [{$ref: "#/components/parameters/name"}]
    delete:
      tags: [tokens]
      operationId: revokeToken
      summary: Revokes a token. The header Tercet-Pending-Nodes lists the nodes that have not confirmed that.
      description: >-
        412 for the last non-expiring admin token while other tokens exist, and for the last token unless open=true.
      parameters:
        - {name: open, in: query, schema: {type: boolean}, description: Allow revoking the last token and so turning authentication off.}
      responses:
        "204": {description: Revoked.}
        default: {$ref: "#/components/responses/Error"}

  /v1/topics:
    get:
      tags: [topics]
      operationId: listTopics
      summary: Topics by name.
      description: Lists only the topics in the token's scopes. A page may be shorter than limit.
      parameters:
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/limit"}
      responses:
        "200": {description: A page., content: {application/json: {schema: {$ref: "#/components/schemas/Topics"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}:
    parameters: [{$ref: "#/components/parameters/topic"}]
    get:
      tags: [topics]
      operationId: showTopic
      summary: One topic.
      responses:
        "200": {$ref: "#/components/responses/Topic"}
        default: {$ref: "#/components/responses/Error"}
    put:
      tags: [topics]
      operationId: createTopic
      summary: Creates the topic if it does not exist, and applies the given settings.
      requestBody:
        required: false
        content: {application/json: {schema: {$ref: "#/components/schemas/TopicChange"}}}
      responses:
        "200": {$ref: "#/components/responses/Topic"}
        default: {$ref: "#/components/responses/Error"}
    patch:
      tags: [topics]
      operationId: changeTopic
      summary: Changes the given settings and keeps the others.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/TopicChange"}}}
      responses:
        "200": {$ref: "#/components/responses/Topic"}
        default: {$ref: "#/components/responses/Error"}
    delete:
      tags: [topics]
      operationId: deleteTopic
      summary: Deletes the topic with its groups, messages and settings. A later topic of the same name starts empty.
      responses:
        "204": {description: Done.}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/retention:
    parameters: [{$ref: "#/components/parameters/topic"}]
    get:
      tags: [topics]
      operationId: showRetention
      summary: The topic's retention settings, which the scope publish may also read.
      responses:
        "200":
          description: The settings. 0 means the cluster's default.
          content: {application/json: {schema: {$ref: "#/components/schemas/TopicRetention"}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/pause:
    parameters: [{$ref: "#/components/parameters/topic"}]
    post:
      tags: [topics]
      operationId: pauseTopic
      summary: Pauses delivery to all groups. Publishing continues.
      responses:
        "200": {$ref: "#/components/responses/Topic"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/resume:
    parameters: [{$ref: "#/components/parameters/topic"}]
    post:
      tags: [topics]
      operationId: resumeTopic
      summary: Resumes delivery.
      responses:
        "200": {$ref: "#/components/responses/Topic"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/purge:
    parameters: [{$ref: "#/components/parameters/topic"}]
    post:
      tags: [topics]
      operationId: purgeTopic
      summary: Drops every message of the topic, delayed ones included, for all groups. Groups and settings stay.
      responses:
        "200": {$ref: "#/components/responses/Topic"}
        default: {$ref: "#/components/responses/Error"}
  /v1/groups:
    get:
      tags: [groups]
      operationId: listAllGroups
      summary: The consumer groups of all topics, by topic and name.
      description: Lists only the groups of topics in the token's scopes.
      parameters:
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/limit"}
      responses:
        "200": {description: A page., content: {application/json: {schema: {$ref: "#/components/schemas/Groups"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups:
    parameters: [{$ref: "#/components/parameters/topic"}]
    get:
      tags: [groups]
      operationId: listGroups
      summary: The topic's consumer groups by name.
      parameters:
        - {$ref: "#/components/parameters/after"}
        - {$ref: "#/components/parameters/limit"}
      responses:
        "200": {description: A page., content: {application/json: {schema: {$ref: "#/components/schemas/Groups"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    get:
      tags: [groups]
      operationId: showGroup
      summary: One consumer group with its counters and rates.
      description: >-
        Rates compare two samples taken by this node. The first request waits half a second for the second sample.
      parameters:
        - {name: rates, in: query, schema: {type: boolean, default: true}, description: Whether rates are measured.}
      responses:
        "200": {$ref: "#/components/responses/Group"}
        default: {$ref: "#/components/responses/Error"}
    put:
      tags: [groups]
      operationId: createGroup
      summary: Creates the topic and group if they do not exist, and applies the given settings.
      description: >-
        start applies only to a new group; use seek to move an existing one.
      requestBody:
        required: false
        content: {application/json: {schema: {$ref: "#/components/schemas/NewGroup"}}}
      responses:
        "200": {$ref: "#/components/responses/Group"}
        default: {$ref: "#/components/responses/Error"}
    patch:
      tags: [groups]
      operationId: changeGroup
      summary: Changes the given settings and keeps the others.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/GroupChange"}}}
      responses:
        "200": {$ref: "#/components/responses/Group"}
        default: {$ref: "#/components/responses/Error"}
    delete:
      tags: [groups]
      operationId: deleteGroup
      summary: Deletes the group with its leases and parked messages.
      responses:
        "204": {description: Done.}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/pause:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    post:
      tags: [groups]
      operationId: pauseGroup
      summary: Pauses delivery to the group. Leased messages can still be acknowledged and extended.
      responses:
        "200": {$ref: "#/components/responses/Group"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/resume:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    post:
      tags: [groups]
      operationId: resumeGroup
      summary: Resumes delivery.
      responses:
        "200": {$ref: "#/components/responses/Group"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/seek:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    post:
      tags: [groups]
      operationId: seekGroup
      summary: "Moves the group's cursor: its leases end, and everything from there on is delivered again."
      description: >-
        Parked messages stay parked.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Start"}}}
      responses:
        "200": {$ref: "#/components/responses/Group"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/keys:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    get:
      tags: [groups]
      operationId: listKeys
      summary: The blocked and the busiest keys of an ordered, fair or key-limited group.
      responses:
        "200": {description: The keys., content: {application/json: {schema: {$ref: "#/components/schemas/GroupKeys"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/key:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
      - {name: key, in: query, required: true, schema: {type: string, minLength: 1, maxLength: 256}, description: The message key.}
    get:
      tags: [groups]
      operationId: getKey
      summary: The counts and settings of one key. 412 if the group does not deliver by key.
      responses:
        "200": {description: The key., content: {application/json: {schema: {$ref: "#/components/schemas/GroupKey"}}}}
        default: {$ref: "#/components/responses/Error"}
    patch:
      tags: [groups]
      operationId: changeKey
      summary: Pauses or resumes one key, or gives it its own rate or concurrency.
      description: Needs the scope admin, or both publish and receive. 412 if the group does not deliver by key.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/KeyChange"}}}
      responses:
        "200": {description: The key., content: {application/json: {schema: {$ref: "#/components/schemas/GroupKey"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/key-settings:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    get:
      tags: [groups]
      operationId: listKeySettings
      summary: The keys that were given settings.
      parameters:
        - {name: after, in: query, schema: {type: string}, description: The next value of the previous page.}
        - {$ref: "#/components/parameters/limit"}
      responses:
        "200": {description: A page., content: {application/json: {schema: {$ref: "#/components/schemas/KeySettingsPage"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/erase:
    parameters:
      - {$ref: "#/components/parameters/topic"}
    post:
      tags: [topics]
      operationId: eraseKey
      summary: One step of erasing the messages of a key that were stored before the first step. It can be repeated.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Erase"}}}
      responses:
        "200": {description: The result of this step., content: {application/json: {schema: {$ref: "#/components/schemas/Erased"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/parked:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    get:
      tags: [groups]
      operationId: listParked
      summary: The group's parked messages (dead letters).
      parameters:
        - {name: from, in: query, schema: {type: integer, format: int64, minimum: 0}, description: The first offset.}
        - {$ref: "#/components/parameters/limit"}
        - {name: key, in: query, schema: {type: string, minLength: 1, maxLength: 256}, description: A message key.}
        - {name: error, in: query, schema: {type: string}, description: A substring of the last error.}
        - {name: since, in: query, schema: {type: string, format: date-time}}
        - {name: until, in: query, schema: {type: string, format: date-time}, description: Exclusive upper bound.}
        - {name: body, in: query, schema: {type: boolean, default: true}, description: Whether bodies are shown.}
      responses:
        "200": {description: A page., content: {application/json: {schema: {$ref: "#/components/schemas/Parked"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/parked/redrive:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    post:
      tags: [groups]
      operationId: redriveParked
      summary: Makes parked messages deliverable again.
      description: >-
        The delivery count continues, but maxDeliveries counts from zero. With ratePerSecond the response comes after the last message.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ParkedChange"}}}
      responses:
        "200": {$ref: "#/components/responses/ParkedChanged"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/parked/drop:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    post:
      tags: [groups]
      operationId: dropParked
      summary: Drops parked messages for this group, like an acknowledgement.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ParkedChange"}}}
      responses:
        "200": {$ref: "#/components/responses/ParkedChanged"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/cancel:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
    post:
      tags: [messages]
      operationId: cancelMessages
      summary: Cancels 1 to 1000 messages in this group, or in steps those of a key.
      description: Needs the scope admin, or both publish and receive.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Cancel"}}}
      responses:
        "200": {description: The number of messages cancelled., content: {application/json: {schema: {$ref: "#/components/schemas/Cancelled"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/messages/{messageId}/cancel:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
      - {$ref: "#/components/parameters/messageId"}
    post:
      tags: [messages]
      operationId: cancelMessage
      summary: Cancels a message in this group, whether it is delayed, ready, waiting, leased or a dead letter.
      description: >-
        A lease stays until it is settled or ends, and extending it gives the error cancelled. 409 if the message is
        acknowledged or lost. Needs the scope admin, or both publish and receive.
      responses:
        "204": {description: "The message is cancelled, now or earlier."}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/groups/{group}/messages/{messageId}/retry:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/group"}
      - {$ref: "#/components/parameters/messageId"}
    post:
      tags: [messages]
      operationId: retryMessage
      summary: Makes a waiting message or a dead letter ready in this group.
      description: 409 if the message is delayed, leased or finished. Needs the scope admin, or both publish and receive.
      responses:
        "204": {description: The message is ready.}
        default: {$ref: "#/components/responses/Error"}
  /v1/messages/{messageId}:
    parameters: [{$ref: "#/components/parameters/messageId"}]
    get:
      tags: [messages]
      operationId: findMessage
      summary: One message, from any topic that the token may receive from, with its body and its delivery state in each group.
      parameters:
        - {name: verify, in: query, schema: {type: boolean, default: false}, description: As for showMessage.}
      responses:
        "200": {$ref: "#/components/responses/Story"}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/messages:
    parameters: [{$ref: "#/components/parameters/topic"}]
    get:
      tags: [messages]
      operationId: browseMessages
      summary: Browses stored messages from an offset, whether acknowledged or not.
      description: >-
        Browsing changes nothing. The work of one request is bounded, so a page may be short or empty and still not be
        the last. Pass next as from and after as after, until a page has neither.
      parameters:
        - {name: from, in: query, schema: {type: integer, format: int64, minimum: 0}, description: The first offset.}
        - {$ref: "#/components/parameters/limit"}
        - {name: state, in: query, schema: {type: string, enum: [any, delayed, ready, leased, waiting, parked, acknowledged, lost, finished, cancelled]}, description: "Filter by state. States other than delayed need group."}
        - {name: group, in: query, schema: {type: string}, description: The group that state refers to.}
        - {name: since, in: query, schema: {type: string, format: date-time}}
        - {name: until, in: query, schema: {type: string, format: date-time}, description: Exclusive upper bound.}
        - {name: key, in: query, schema: {type: string, minLength: 1, maxLength: 256}, description: A message key.}
        - {name: header, in: query, schema: {type: string}, description: A header that the message has.}
        - {name: value, in: query, schema: {type: string}, description: The value of that header.}
        - {name: text, in: query, schema: {type: string, maxLength: 1024}, description: "Bytes that the body contains, 1024 at most; case-sensitive."}
        - {name: after, in: query, schema: {type: string}, description: The after value of the previous page.}
        - {name: body, in: query, schema: {type: boolean, default: true}, description: Whether bodies are shown.}
      responses:
        "200": {description: A page., content: {application/json: {schema: {$ref: "#/components/schemas/Messages"}}}}
        default: {$ref: "#/components/responses/Error"}
  /v1/topics/{topic}/messages/{messageId}:
    parameters:
      - {$ref: "#/components/parameters/topic"}
      - {$ref: "#/components/parameters/messageId"}
    get:
      tags: [messages]
      operationId: showMessage
      summary: One message and its delivery state in each group.
      parameters:
        - {name: verify, in: query, schema: {type: boolean, default: false}, description: "Every node reads the message from its own disk, and sizes and checksums are compared."}
      responses:
        "200": {$ref: "#/components/responses/Story"}
        default: {$ref: "#/components/responses/Error"}
    patch:
      tags: [messages]
      operationId: moveDelayed
      summary: Moves a delayed message to another time.
      description: >-
        409 if it is already visible. Needs the scope admin, or both publish and receive.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Move"}}}
      responses:
        "204": {description: Done.}
        default: {$ref: "#/components/responses/Error"}
    delete:
      tags: [messages]
      operationId: cancelDelayed
      summary: Cancels a delayed message.
      description: >-
        409 if it is already visible. Needs the scope admin, or both publish and receive.
      responses:
        "204": {description: Done.}
        default: {$ref: "#/components/responses/Error"}

components:
  securitySchemes:
    bearer: {type: http, scheme: bearer, description: A token of Tercet or a JWT of a configured issuer.}
  parameters:
    after: {name: after, in: query, schema: {type: string}, description: The next value of the previous page.}
    limit: {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 100}, description: Maximum items per page.}
    topic: {name: topic, in: path, required: true, schema: {type: string, minLength: 1}, description: "The topic, percent-encoded; any Valkey key is valid."}
    group: {name: group, in: path, required: true, schema: {type: string, minLength: 1}, description: "The consumer group, percent-encoded."}
    messageId: {name: messageId, in: path, required: true, schema: {type: string}, description: The message's id.}
    name: {name: name, in: path, required: true, schema: {type: string}, description: "The token's name, percent-encoded."}
    node: {name: id, in: path, required: true, schema: {type: string}, description: The node id.}
  requestBodies:
    Member:
      required: true
      content: {application/json: {schema: {$ref: "#/components/schemas/Member"}}}
  responses:
    Error: {description: "An error. outcome says whether something may have happened.", content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}}
    Node: {description: The node., content: {application/json: {schema: {$ref: "#/components/schemas/Node"}}}}
    Cluster: {description: The cluster., content: {application/json: {schema: {$ref: "#/components/schemas/Cluster"}}}}
    Topic: {description: The topic., content: {application/json: {schema: {$ref: "#/components/schemas/Topic"}}}}
    Group: {description: The group., content: {application/json: {schema: {$ref: "#/components/schemas/Group"}}}}
    Story: {description: The message and its state per group., content: {application/json: {schema: {$ref: "#/components/schemas/Story"}}}}
    ParkedChanged: {description: The number of messages changed., content: {application/json: {schema: {$ref: "#/components/schemas/ParkedChanged"}}}}
  schemas:
    Error:
      type: object
      required: [error, code, outcome, hint, requestId]
      properties:
        error: {type: string}
        code: {type: string, description: The stable identifier to branch on.}
        outcome: {type: string, enum: [none, unknown], description: "none: nothing happened and nothing will. unknown: it may have."}
        hint: {type: string}
        requestId: {type: string}
        currentInflight: {type: integer}
        maxConcurrency: {type: integer}
        originalMessageId: {type: string}
        coalescedCount: {type: integer}
        messageExpiresAt: {type: string, format: date-time}
        requestedExpiresAt: {type: string, format: date-time}
    Node:
      type: object
      required: [id, zone, role, incarnation, appliedIndex, stateHash, version, draining]
      properties:
        id: {type: string}
        zone: {type: string}
        role: {$ref: "#/components/schemas/Role"}
        incarnation: {type: string}
        appliedIndex: {type: integer, format: int64}
        stateHash: {type: string, pattern: "^[0-9a-f]{16}$"}
        version: {type: string}
        draining: {type: boolean}
    Role: {type: string, enum: [leader, follower, candidate, nonvoter, outsider]}
    Cluster:
      type: object
      required: [clusterId, term, leader, durability, inSync, featureLevel, nodes]
      properties:
        clusterId: {type: string}
        term: {type: integer, format: int64}
        leader: {type: string}
        durability:
          anyOf:
            - {type: string, enum: [in-sync, all]}
            - {type: string, description: "A gateway's level, such as memory or replicas=1."}
        inSync: {type: array, items: {type: string}}
        featureLevel: {type: integer, format: int32, description: The feature level in force.}
        nodes: {type: array, items: {$ref: "#/components/schemas/ClusterNode"}}
        health: {type: string, enum: [ok, degraded, electing, no_quorum], description: Whether the cluster can serve. Absent on a gateway.}
        hint: {type: string, description: Cause and remedy unless health is ok.}
        intendedZones: {type: integer, description: How many zones durability all requires.}
        virtualTime: {type: string, format: date-time, description: "The cluster's date, if its clock is virtual."}
    Zones:
      type: object
      additionalProperties: false
      required: [zones]
      properties:
        zones: {type: integer, minimum: 1, maximum: 15}
    DeclareLost:
      type: object
      required: [node, file]
      properties:
        node: {type: string}
        file: {type: string, description: The path or base name of one of the node's damagedPacks.}
        force: {type: boolean}
    DeclaredLost:
      type: object
      required: [messages, removed]
      properties:
        messages: {type: object, additionalProperties: {type: integer}}
        removed: {type: boolean}
    Scrubs:
      type: object
      required: [nodes]
      properties:
        nodes: {type: array, items: {$ref: "#/components/schemas/NodeScrub"}}
    NodeScrub:
      type: object
      required: [id, repairEnabled, storedBytes]
      properties:
        id: {type: string}
        error: {type: string, description: Why the node did not report.}
        now: {type: string, format: date-time, description: "When the node got the request. All times are by its clock."}
        repairEnabled: {type: boolean}
        storedBytes: {type: integer, format: int64, description: An upper estimate of what a pass reads.}
        current: {$ref: "#/components/schemas/ScrubPass"}
        last: {$ref: "#/components/schemas/ScrubPass"}
        damagedPacks: {type: array, items: {type: string}, description: Payload files with damage that is not repaired yet.}
        repairs: {type: array, items: {$ref: "#/components/schemas/Repair"}, description: "The latest 100, oldest first."}
    ScrubPass:
      type: object
      required: [startedAt, bytes, repaired, damaged, lost]
      properties:
        startedAt: {type: string, format: date-time}
        finishedAt: {type: string, format: date-time}
        bytes: {type: integer, format: int64}
        repaired: {type: integer, description: Files that were repaired.}
        damaged: {type: integer, description: Files that are still damaged or could not be checked.}
        lost: {type: integer, description: Messages without an intact copy. Only the leader counts them.}
        problem: {type: string, description: The last lost or unrepaired item.}
    Repair:
      type: object
      required: [kind, at, file]
      properties:
        kind: {type: string, description: "payload, lost, file, segment, store or log."}
        at: {type: string, format: date-time}
        file: {type: string}
        source: {type: string, description: The nodes that supplied intact data.}
        detail: {type: string}
    CatchUp:
      type: object
      description: A member's progress, while it is far behind and reachable.
      required: [step, doneBytes, totalBytes]
      properties:
        step: {type: string, description: "copy or verify of a snapshot, or replay of the log."}
        doneBytes: {type: integer, format: int64}
        totalBytes: {type: integer, format: int64, description: The size of this step. It can grow; 0 if unknown.}
    ClusterNode:
      type: object
      required: [id, zone, incarnation, http, peer, valkey, role, inSync, matchIndex, diskFree, featureLevelMax]
      properties:
        id: {type: string}
        zone: {type: string}
        incarnation: {type: string}
        http: {type: string}
        peer: {type: string}
        valkey: {type: string}
        role: {$ref: "#/components/schemas/Role"}
        inSync: {type: boolean}
        matchIndex: {type: integer, format: int64}
        diskFree: {type: integer, format: int64, description: Free bytes as last reported; 0 if unknown.}
        diskFull: {type: boolean, description: Set when the free space is below the member's reserve.}
        repair: {type: string, description: An unfinished repair of the member's store or log; absent unless there is one.}
        repairAttempts: {type: integer, description: How often that repair has started.}
        slowDisk: {type: string, description: The sync times of the member's slow disk and of the others; absent unless it is slow.}
        catchUp: {$ref: "#/components/schemas/CatchUp"}
        divergence: {type: string, description: How the member's replica differs from others; absent unless it does.}
        featureLevelMax: {type: integer, format: int32, description: The highest level the member's release supports; 0 if unknown.}
        unreachable: {type: boolean, description: Set when the responding node cannot reach the member.}
        lacksRevocation: {type: boolean, description: Set until the member has confirmed a revocation that it missed.}
    Member:
      type: object
      additionalProperties: false
      required: [id]
      properties:
        id: {type: string}
    Advance:
      type: object
      additionalProperties: false
      required: [seconds]
      properties:
        seconds: {type: integer, format: int64, minimum: 0}
        waitSeconds: {type: integer, minimum: 0, maximum: 60, default: 2, description: "How long each step waits for consumers to acknowledge or release what they received."}
    Topics:
      type: object
      required: [topics]
      properties:
        topics: {type: array, items: {$ref: "#/components/schemas/Topic"}}
        next: {type: string, description: Pass as after to get the next page.}
    Topic:
      type: object
      required: [name, firstOffset, nextOffset, stored, published, publishedBytes, groups, delayed, settings]
      properties:
        name: {type: string}
        firstOffset: {type: integer, format: int64}
        nextOffset: {type: integer, format: int64}
        stored: {type: integer, format: int64, description: Visible messages that have neither expired nor been removed.}
        storedBytes: {type: integer, format: int64, description: Approximate size of the visible and delayed messages and the dead letters. Absent if 0 and on a gateway.}
        published: {type: integer, format: int64}
        publishedBytes: {type: integer, format: int64, description: Size of all messages ever published.}
        groups: {type: integer}
        delayed: {type: integer, format: int64}
        oldestAt: {type: string, format: date-time}
        settings: {$ref: "#/components/schemas/TopicSettings"}
    Groups:
      type: object
      required: [groups]
      properties:
        groups: {type: array, items: {$ref: "#/components/schemas/Group"}}
        next: {type: string}
    Group:
      type: object
      description: "settings are the effective ones. A group with push subscriptions also has ownSettings, which PATCH changes, and subscriptionSettings, whose nonzero values take precedence."
      required: [topic, name, nextOffset, depth, ready, inflight, returned, parked, delivered, redelivered, acknowledged, cancelled, lost, settings]
      properties:
        topic: {type: string}
        name: {type: string}
        nextOffset: {type: integer, format: int64}
        depth: {type: integer, format: int64, description: "ready, inflight and returned together."}
        ready: {type: integer, format: int64}
        inflight: {type: integer}
        returned: {type: integer}
        parked: {type: integer}
        delivered: {type: integer, format: int64}
        redelivered: {type: integer, format: int64}
        acknowledged: {type: integer, format: int64}
        cancelled: {type: integer, format: int64, description: "Messages cancelled in the group. They are neither acknowledged nor lost."}
        held: {type: integer, format: int64, description: "Undelivered messages that wait for a paused, blocked, failing or limited key. They count in depth, and not in ready or oldestAt."}
        keyExpiresAt: {type: string, format: date-time, description: The earliest expiry of a held message that has used three quarters of its retention.}
        retryDue: {type: boolean, description: "True while a message that was delivered before waits only for a consumer, and otherwise absent."}
        lost: {type: integer, format: int64, description: "Messages that left the group unacknowledged."}
        lostByReason:
          type: object
          description: "The nonzero counts of expired, max_deliveries, dead_letter_expired, removed, purged, skipped, dropped, damaged and possibly_expired. The last is an upper bound."
          additionalProperties: {type: integer, format: int64}
        rateLimited: {type: boolean, description: "True while messages wait for the group's rate or keyRate, and otherwise absent."}
        parkedUndeliveredBytes: {type: integer, format: int64, description: "Size of the unfinished messages that were parked before their first delivery. Absent if 0."}
        parkedExpiresAt: {type: string, format: date-time, description: "The earliest expiry of a dead letter. Absent if none expires."}
        parkedUndeliveredPercent: {type: integer, format: int64, description: "Their share of parkedUndeliveredBytesMax, or else of the room on the disks, in the fullest cell, with an estimate of the backlog that expires within six hours. Absent if 0."}
        lastLostAt: {type: string, format: date-time, description: "About when the last message was lost, purges, seeks and drops aside. Absent if the leader has seen no loss since it started."}
        oldestAt: {type: string, format: date-time}
        settings: {$ref: "#/components/schemas/GroupSettings"}
        ownSettings: {$ref: "#/components/schemas/GroupSettings"}
        subscriptionSettings: {$ref: "#/components/schemas/GroupSettings"}
        rates: {$ref: "#/components/schemas/GroupRates"}
    GroupRates:
      type: object
      required: [overSeconds, arrivalPerSecond, drainPerSecond, reachedPerSecond, delayed, expiringUnreached]
      properties:
        overSeconds: {type: number}
        arrivalPerSecond: {type: number, description: Messages that became visible.}
        drainPerSecond: {type: number, description: Acknowledgements.}
        reachedPerSecond: {type: number, description: First deliveries.}
        secondsToDrain: {type: number, description: Absent when the group never catches up.}
        delayed: {type: integer, format: int64}
        expiringUnreached: {type: integer, format: int64, description: "Undelivered messages that will expire before their first delivery at the rate reachedPerSecond, which is 0 for a paused group; what its receives skip (excludeDeployments) is not counted."}
    # The server replaces x-settings with the rows of engine/settings/table.go.
    TopicRetention:
      type: object
      required: [retentionDefaultSeconds, retentionMaxSeconds]
      properties:
        retentionDefaultSeconds: {type: integer}
        retentionMaxSeconds: {type: integer}
    TopicSettings: {type: object, x-settings: topic}
    GroupSettings: {type: object, x-settings: group}
    TopicChange: {type: object, additionalProperties: false, x-settings: topic}
    GroupChange: {type: object, additionalProperties: false, x-settings: group}
    GroupKeys:
      type: object
      required: [total, blocked, busiest]
      properties:
        total: {type: integer, format: int64, description: Keys that have unacknowledged messages.}
        blocked: {type: array, items: {$ref: "#/components/schemas/GroupKey"}, description: "Up to 20 keys whose messages wait, the most blocked first."}
        expiring: {$ref: "#/components/schemas/GroupKey"}
        busiest: {type: array, items: {$ref: "#/components/schemas/GroupKey"}, description: Up to 20 keys with the most messages.}
        partial: {type: boolean, description: "The group was too large to examine in full. The total is an estimate, and the lists may miss keys."}
    GroupKey:
      type: object
      required: [key, state, ready, inflight, returned, messageId, deliveryCount]
      properties:
        key: {type: string}
        state: {type: string, enum: [active, limited, failing, paused, blocked]}
        ready: {type: integer, format: int64}
        inflight: {type: integer, format: int64}
        returned: {type: integer, format: int64}
        parked: {type: integer, format: int64, description: Dead letters. A list counts them only if they block the key.}
        settings: {$ref: "#/components/schemas/KeySettings"}
        partial: {type: boolean, description: "The group was too large to examine in full, so the counts are lower bounds."}
        messageId: {type: string, description: "The key's oldest unacknowledged message, which the remaining fields describe. Empty if there is none."}
        expiresAt: {type: string, format: date-time}
        oldestAt: {type: string, format: date-time}
        deliveryCount: {type: integer}
        nextAt: {type: string, format: date-time}
        lastError: {type: string}
    KeySettings:
      type: object
      properties:
        paused: {type: boolean}
        pausedUntil: {type: string, format: date-time, description: Absent if the pause lasts until the key is resumed.}
        rate: {type: string, description: Replaces the group's keyRate.}
        burst: {type: integer, format: int64}
        concurrency: {type: integer, format: int64, description: Replaces the group's keyConcurrency.}
    KeyChange:
      type: object
      additionalProperties: false
      description: An absent field stays as it is. Zero takes a limit away.
      properties:
        paused: {type: boolean, description: "True pauses the key, and false ends any pause."}
        pausedUntil: {type: string, format: date-time, description: Pauses the key until then.}
        pauseSeconds: {type: integer, format: int64, minimum: 1, description: Pauses the key for that long.}
        rate: {type: string, description: Such as 10/s.}
        burst: {type: integer, format: int64, minimum: 0, maximum: 1000000}
        concurrency: {type: integer, format: int64, minimum: 0}
    KeySettingsPage:
      type: object
      required: [keys]
      properties:
        keys: {type: array, items: {$ref: "#/components/schemas/ConfiguredKey"}}
        next: {type: string, description: Pass as after to get the next page. Absent at the end.}
    ConfiguredKey:
      type: object
      required: [key, settings]
      properties:
        key: {type: string}
        settings: {$ref: "#/components/schemas/KeySettings"}
    Erase:
      type: object
      required: [key]
      additionalProperties: false
      properties:
        key: {type: string, minLength: 1, maxLength: 256}
        dryRun: {type: boolean, description: Only count.}
        after: {type: string, description: The next value of the previous step.}
    Erased:
      type: object
      required: [count, dryRun]
      properties:
        count: {type: integer}
        dryRun: {type: boolean}
        next: {type: string, description: Pass as after for the next step. Absent after the last.}
        left: {type: array, items: {type: string}, description: "After the last step, what is not erased."}
    Start:
      type: object
      additionalProperties: false
      properties:
        at: {type: string, enum: [beginning, end, time, message, id]}
        time: {type: string, format: date-time}
        id: {type: string, description: "With message: the id of the message to begin with. With id: the stream ID to start after."}
    NewGroup:
      type: object
      additionalProperties: false
      properties:
        start: {$ref: "#/components/schemas/Start"}
        settings: {$ref: "#/components/schemas/GroupChange"}
    Parked:
      type: object
      required: [messages, next]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/ParkedMessage"}}
        next: {type: integer, format: int64}
    ParkedMessage:
      type: object
      required: [messageId, offset, timestamp, contentType, bytes, deliveries, parkedAt]
      properties:
        messageId: {type: string}
        offset: {type: integer, format: int64}
        timestamp: {type: string, format: date-time}
        expiresAt: {type: string, format: date-time}
        contentType: {type: string}
        deploymentId: {type: string}
        headers: {type: object, additionalProperties: {type: string}}
        bytes: {type: integer, format: int64}
        visibleAt: {type: string, format: date-time, description: Absent for a dead letter.}
        body: {type: string, contentEncoding: base64}
        deliveries: {type: integer}
        parkedAt: {type: string, format: date-time}
        reason: {type: string, enum: [lease_expired, released, rejected, max_deliveries, expired, skipped, dropped], description: Why the message became a dead letter or was lost. Only a lost one is skipped or dropped.}
        lastError: {type: string, description: "The reason the consumer gave for the last failure, or a default text."}
        firstError: {type: string, description: "The earliest reason, if that is another."}
    ParkedChange:
      type: object
      additionalProperties: false
      properties:
        messageIds: {type: array, maxItems: 1000, items: {type: string}}
        key: {type: string, minLength: 1, maxLength: 256, description: A message key.}
        error: {type: string, description: A substring of the last error.}
        since: {type: string, format: date-time}
        until: {type: string, format: date-time}
        all: {type: boolean, description: Confirms a change without a filter.}
        max: {type: integer}
        dryRun: {type: boolean}
        ratePerSecond: {type: integer}
    ParkedChanged:
      type: object
      required: [count, dryRun]
      properties:
        count: {type: integer, format: int64}
        dryRun: {type: boolean}
        warning: {type: string, description: "Set if some of the redriven messages go to pruned code or to nobody, or have run in another group."}
    Move:
      type: object
      additionalProperties: false
      required: [delaySeconds]
      properties:
        delaySeconds: {type: integer, format: int64, minimum: 0, maximum: 31622400, description: From now.}
    Story:
      type: object
      required: [messageId, topic, state, offset, publishedAt, contentType, bytes, crc32c, groups]
      properties:
        messageId: {type: string}
        topic: {type: string}
        state:
          type: string
          enum: [delayed, visible, gone, replaced]
          description: >-
            gone: a duplicate whose original the topic no longer has. replaced: by a later message with its debounce key.
            Only the IDs and replacedAt are then meaningful.
        replacedBy: {type: string}
        replacedAt: {type: string, format: date-time}
        duplicateOf: {type: string}
        offset: {type: integer, format: int64}
        publishedAt: {type: string, format: date-time}
        visibleAt: {type: string, format: date-time}
        expiresAt: {type: string, format: date-time}
        contentType: {type: string}
        deploymentId: {type: string}
        headers: {type: object, additionalProperties: {type: string}}
        bytes: {type: integer, format: int64}
        body: {type: string, contentEncoding: base64, description: "Only from findMessage, and not for a large message."}
        crc32c: {type: string}
        groups: {type: array, items: {$ref: "#/components/schemas/GroupStory"}}
        zones: {type: array, items: {$ref: "#/components/schemas/ZoneCopy"}}
        verified: {type: boolean}
    GroupStory:
      type: object
      required: [group, state, deliveries]
      properties:
        group: {type: string}
        aliases: {type: array, items: {type: string}, description: The names of the renamed consumers that have kept this group.}
        state: {type: string, enum: [delayed, ready, leased, waiting, parked, acknowledged, lost, finished, cancelled]}
        deliveries: {type: integer, description: 0 for an acknowledged message whose last lease is not known any more.}
        consumer: {type: string, description: "The current or last holder: a Valkey consumer's name, or tercet:http."}
        by: {type: string, description: "For recent HTTP deliveries: the token's name, the client's address without tokens, or the subscription's ID. The receive's Tercet-Worker follows in parentheses."}
        leasedAt: {type: string, format: date-time}
        leasedUntil: {type: string, format: date-time, description: "The end of the last lease; for an acknowledged message, the time of the acknowledgement."}
        nextAt: {type: string, format: date-time}
        parkedAt: {type: string, format: date-time}
        reason: {type: string, enum: [lease_expired, released, rejected, max_deliveries, expired, skipped, dropped], description: Why the message became a dead letter or was lost. Only a lost one is skipped or dropped.}
        lastError: {type: string}
        firstError: {type: string, description: "The earliest error, if that is another."}
        redrivenAt: {type: string, format: date-time, description: "The last redrive, if the node still remembers it."}
        endedAt: {type: string, format: date-time, description: "The cancellation or drop, if the node still remembers it."}
        groupPath: {type: string, description: "The group's name, percent-encoded, if it is not UTF-8."}
    Cancel:
      type: object
      additionalProperties: false
      properties:
        messageIds: {type: array, items: {type: string}, minItems: 1, maxItems: 1000}
        key: {type: string, minLength: 1, maxLength: 256, description: "A message key, in place of messageIds."}
        after: {type: string, description: The next value of the previous step for the key.}
        dryRun: {type: boolean, description: Only count.}
    Cancelled:
      type: object
      required: [count, dryRun]
      properties:
        count: {type: integer, description: "Leaves out the messages that are finished or gone."}
        next: {type: string, description: Pass as after for the next step. Absent after the last.}
        dryRun: {type: boolean}
    ZoneCopy:
      type: object
      required: [node, zone, bytes, crc32c, same]
      properties:
        node: {type: string}
        zone: {type: string}
        bytes: {type: integer, format: int64}
        crc32c: {type: string}
        same: {type: boolean}
        error: {type: string}
    Messages:
      type: object
      required: [messages, next]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/BrowsedMessage"}}
        next: {type: integer, format: int64, description: Pass as from to get the next page; 0 at the end.}
        after: {type: string, description: Pass as after to get the next page.}
        searched: {type: integer, description: "With text, the number of bodies that this request searched."}
    BrowsedMessage:
      type: object
      required: [messageId, offset, timestamp, contentType, bytes]
      properties:
        messageId: {type: string}
        offset: {type: integer, format: int64}
        timestamp: {type: string, format: date-time}
        expiresAt: {type: string, format: date-time}
        contentType: {type: string}
        deploymentId: {type: string}
        headers: {type: object, additionalProperties: {type: string}}
        bytes: {type: integer, format: int64}
        visibleAt: {type: string, format: date-time, description: When a delayed message is due.}
        body: {type: string, contentEncoding: base64}
    Tokens:
      type: object
      required: [tokens]
      properties:
        tokens: {type: array, items: {$ref: "#/components/schemas/Token"}}
    Token:
      type: object
      required: [name, scopes, source]
      properties:
        name: {type: string}
        scopes: {$ref: "#/components/schemas/Scopes"}
        limits: {$ref: "#/components/schemas/TokenLimits"}
        source: {type: string, enum: [cluster, configuration]}
        createdAt: {type: string, format: date-time}
        expiresAt: {type: string, format: date-time}
    Scopes:
      type: array
      minItems: 1
      items:
        type: string
        pattern: "^(publish|receive|admin|monitor|region)(,(publish|receive|admin|monitor|region))*(:[^*]*\\*?)?$"
        examples: ["publish:orders-*", "receive,admin", "publish,receive:orders"]
    TokenLimits:
      type: object
      description: Cluster-wide limits of the token. 0 or absent means no limit.
      additionalProperties: false
      properties:
        requestsPerSecond: {type: number, minimum: 0}
        burst: {type: integer, minimum: 0, description: "How many requests may come at once; default one second's worth."}
        bytesPerSecond: {type: integer, format: int64, minimum: 0, description: Bytes of published bodies.}
        bytesPerDay: {type: integer, format: int64, minimum: 0, description: From midnight to midnight UTC.}
    NewToken:
      type: object
      additionalProperties: false
      required: [name, scopes]
      properties:
        name: {type: string, minLength: 1, maxLength: 128}
        scopes: {$ref: "#/components/schemas/Scopes"}
        limits: {$ref: "#/components/schemas/TokenLimits"}
        sha256: {type: string, pattern: "^[0-9a-fA-F]{64}$", description: SHA-256 of a token chosen by the client.}
        expiresAt: {type: string, format: date-time}
    CreatedToken:
      type: object
      required: [name, scopes, source]
      properties:
        name: {type: string}
        scopes: {$ref: "#/components/schemas/Scopes"}
        limits: {$ref: "#/components/schemas/TokenLimits"}
        source: {type: string, enum: [cluster, configuration]}
        createdAt: {type: string, format: date-time}
        expiresAt: {type: string, format: date-time}
        secret: {type: string, description: "The token, shown only once."}
