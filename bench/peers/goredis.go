package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"tercet.dev/tercet/bench"
)

const (
	// goRedisTimeout bounds one request of go-redis.
	goRedisTimeout = time.Minute
	// goRedisBlock is the timeout of a blocking read. It is short because go-redis does not interrupt a read when its context ends.
	goRedisBlock = 200 * time.Millisecond
)

// dialGoRedis returns a connected go-redis client for one goroutine. It does not retry, so that the run counts every failure.
func dialGoRedis(ctx context.Context, addr string, secure *tls.Config) (*goredis.Client, error) {
	client := goredis.NewClient(&goredis.Options{
		Addr: addr, TLSConfig: secure, PoolSize: 1, MaxRetries: -1, ReadTimeout: goRedisTimeout, WriteTimeout: goRedisTimeout,
	})
	// Pipelines have a connection pool of their own, so connect through one.
	if _, err := client.Pipelined(ctx, func(p goredis.Pipeliner) error { return p.Ping(ctx).Err() }); err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return client, nil
}

// goRedisDriver drives streams with the go-redis library, with one client for each publisher and consumer.
type goRedisDriver struct {
	ctx  context.Context
	addr string
	// replicas, if set, is the number of replicas that each publish waits for, with a pipelined WAIT.
	replicas int
	w        bench.Workload
}

// Publisher implements bench.Driver.
func (d *goRedisDriver) Publisher(i int) (bench.Publisher, error) {
	client, err := dialGoRedis(d.ctx, d.addr, nil)
	if err != nil {
		return nil, err
	}
	return &goRedisPublisher{Client: client, replicas: d.replicas, feed: bench.NewBodies(d.w, i)}, nil
}

type goRedisPublisher struct {
	*goredis.Client
	replicas int
	feed     *bench.Bodies
}

// Publish implements bench.Publisher. A request is one pipeline.
func (p *goRedisPublisher) Publish(ctx context.Context, due time.Time) (bench.Ack, error) {
	topic, bodies := p.feed.Next(due)
	pipe := p.Pipeline()
	for _, body := range bodies {
		pipe.XAdd(ctx, &goredis.XAddArgs{Stream: topic, Values: []any{"body", body}})
	}
	if p.replicas == 0 {
		_, err := pipe.Exec(ctx)
		return p.feed.Ack(-1), err
	}
	wait := pipe.Do(ctx, "WAIT", p.replicas, goRedisTimeout.Milliseconds()/2)
	if _, err := pipe.Exec(ctx); err != nil {
		return bench.Ack{}, err
	}
	confirmed, err := wait.Int()
	if err == nil && confirmed < p.replicas {
		err = fmt.Errorf("WAIT confirmed %d of %d replicas", confirmed, p.replicas)
	}
	return p.feed.Ack(1 + confirmed), err
}

// Consumer implements bench.Driver. It creates the group, at the start of the stream.
func (d *goRedisDriver) Consumer(i int, found func(body []byte)) (bench.Consumer, error) {
	client, err := dialGoRedis(d.ctx, d.addr, nil)
	if err != nil {
		return nil, err
	}
	topic, group := d.w.Consumes(i)
	if err := client.XGroupCreateMkStream(d.ctx, topic, group, "0").Err(); err != nil && !strings.Contains(err.Error(), "BUSYGROUP") {
		return nil, errors.Join(err, client.Close())
	}
	return &goRedisConsumer{Client: client, found: found, read: goredis.XReadGroupArgs{
		Group: group, Consumer: "c" + strconv.Itoa(i), Streams: []string{topic, ">"}, Count: int64(d.w.ReceiveMax), Block: goRedisBlock,
	}}, nil
}

type goRedisConsumer struct {
	*goredis.Client
	read  goredis.XReadGroupArgs
	found func(body []byte)
	ids   []string
	body  []byte // reused for the calls of found
}

// Receive implements bench.Consumer.
func (c *goRedisConsumer) Receive(ctx context.Context) (int, error) {
	c.ids = c.ids[:0]
	streams, err := c.XReadGroup(ctx, &c.read).Result()
	if errors.Is(err, goredis.Nil) {
		return 0, nil
	}
	for _, stream := range streams {
		for _, m := range stream.Messages {
			c.ids = append(c.ids, m.ID)
			if c.found != nil {
				body, _ := m.Values["body"].(string)
				c.body = append(c.body[:0], body...)
				c.found(c.body)
			}
		}
	}
	return len(c.ids), err
}

// Settle implements bench.Consumer.
func (c *goRedisConsumer) Settle(ctx context.Context) (int, error) {
	n, err := c.XAck(ctx, c.read.Streams[0], c.read.Group, c.ids...).Result()
	return int(n), err
}
