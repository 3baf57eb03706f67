// Uses the package concurrency of etcd's Go client with the servers that the arguments name.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const workers, rounds = 4, 10

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(found, wanted, what string) {
	if found != wanted {
		log.Panicf("%s: expected %q, found %q", what, wanted, found)
	}
}

func get(ctx context.Context, client *clientv3.Client, key string) string {
	return string(must(client.Get(ctx, key)).Kvs[0].Value)
}

func next(count string) string {
	return strconv.Itoa(must(strconv.Atoi(count)) + 1)
}

// Workers with a session each increment a key together. No increment may be lost.
func count(ctx context.Context, client *clientv3.Client, key string, increment func(*concurrency.Session)) {
	must(client.Put(ctx, key, "0"))
	var group sync.WaitGroup
	for worker := 0; worker < workers; worker++ {
		group.Add(1)
		go func() {
			defer group.Done()
			session := must(concurrency.NewSession(client))
			for round := 0; round < rounds; round++ {
				increment(session)
			}
			check(session.Close())
		}()
	}
	group.Wait()
	expect(get(ctx, client, key), strconv.Itoa(workers*rounds), key)
}

func elect(ctx context.Context, client *clientv3.Client) {
	var sessions [3]*concurrency.Session
	var candidates [3]*concurrency.Election
	for number := range sessions {
		sessions[number] = must(concurrency.NewSession(client))
		candidates[number] = concurrency.NewElection(sessions[number], "go/election")
	}
	check(candidates[0].Campaign(ctx, "first"))
	leaders := candidates[2].Observe(ctx)
	observe := func(wanted string) { expect(string((<-leaders).Kvs[0].Value), wanted, "the observed leader") }
	campaign := func(number int, value string) chan error {
		result := make(chan error, 1)
		go func() { result <- candidates[number].Campaign(ctx, value) }()
		for must(client.Get(ctx, "go/election/", clientv3.WithPrefix())).Count < 2 {
			time.Sleep(10 * time.Millisecond)
		}
		return result
	}
	observe("first")
	second := campaign(1, "second")
	check(candidates[0].Proclaim(ctx, "still first"))
	observe("still first")
	expect(strconv.Itoa(len(second)), "0", "the campaigns that have ended early")
	check(candidates[0].Resign(ctx))
	check(<-second)
	observe("second")
	third := campaign(2, "third")
	must(client.Revoke(ctx, sessions[1].Lease()))
	check(<-third)
	observe("third")
	if err := candidates[1].Proclaim(ctx, "late"); err != concurrency.ErrElectionNotLeader {
		log.Panicf("a leader without its lease has proclaimed: %v", err)
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Context: ctx}))
	count(ctx, client, "go/locked", func(session *concurrency.Session) {
		mutex := concurrency.NewMutex(session, "go/mutex")
		check(mutex.Lock(ctx))
		must(client.Put(ctx, "go/locked", next(get(ctx, client, "go/locked"))))
		check(mutex.Unlock(ctx))
	})
	count(ctx, client, "go/stm", func(*concurrency.Session) {
		must(concurrency.NewSTM(client, func(stm concurrency.STM) error {
			stm.Put("go/stm", next(stm.Get("go/stm")))
			return nil
		}))
	})
	elect(ctx, client)
}
