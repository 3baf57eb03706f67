// Loads the servers that the arguments name through etcd's Go client, until the standard input ends. Any error of any
// call ends the program. It prints the number of finished calls for each line of input.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const writers, ttl = 8, 20

var (
	calls  int64
	isOver int32
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

// Counts a key up with puts and transactions in turn, and reads each value back.
func write(ctx context.Context, client *clientv3.Client, key string) (count int) {
	for ; atomic.LoadInt32(&isOver) == 0; count++ {
		value := strconv.Itoa(count)
		if count%2 == 0 {
			must(client.Put(ctx, key, value))
		} else {
			isUnchanged := clientv3.Compare(clientv3.Version(key), "=", count)
			if !must(client.Txn(ctx).If(isUnchanged).Then(clientv3.OpPut(key, value)).Commit()).Succeeded {
				log.Panicf("%s was not written exactly %d times", key, count)
			}
		}
		if found := string(must(client.Get(ctx, key)).Kvs[0].Value); found != value {
			log.Panicf("%s has %s after a write of %s", key, found, value)
		}
		atomic.AddInt64(&calls, 2)
	}
	return count
}

// Checks that each version of each key arrives once and in order. Returns their number.
func watch(responses clientv3.WatchChan) (count int64) {
	versions := map[string]int64{}
	for response := range responses {
		must(0, response.Err())
		for _, event := range response.Events {
			key := string(event.Kv.Key)
			if key == "load/end" {
				return count
			}
			if versions[key]++; event.Kv.Version != versions[key] {
				log.Panicf("the watch has version %d of %s instead of %d", event.Kv.Version, key, versions[key])
			}
			count++
		}
	}
	log.Panic("the watch has ended")
	return 0
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Context: ctx}))
	// Each session keeps its lease alive. The second one waits for the lock of the first during all restarts.
	holder := must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))
	waiter := must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))
	held := concurrency.NewMutex(holder, "mutex")
	must(0, held.Lock(ctx))
	locked := make(chan error, 1)
	go func() { locked <- concurrency.NewMutex(waiter, "mutex").Lock(ctx) }()

	start := must(client.Get(ctx, "load/")).Header.Revision + 1
	responses := client.Watch(clientv3.WithRequireLeader(ctx), "load/", clientv3.WithPrefix(), clientv3.WithRev(start))
	watched := make(chan int64)
	go func() { watched <- watch(responses) }()
	var group sync.WaitGroup
	var writes int64
	for writer := 0; writer < writers; writer++ {
		group.Add(1)
		go func(key string) {
			defer group.Done()
			atomic.AddInt64(&writes, int64(write(ctx, client, key)))
		}(fmt.Sprint("load/", writer))
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(atomic.LoadInt64(&calls))
	}
	atomic.StoreInt32(&isOver, 1)
	group.Wait()

	must(client.Put(ctx, "load/end", ""))
	if events := <-watched; events != writes {
		log.Panicf("the watch has %d events for %d writes", events, writes)
	}
	select {
	case <-holder.Done():
		log.Panic("the keep-alive has ended")
	case err := <-locked:
		log.Panicf("the wait for a held lock has ended: %v", err)
	default:
	}
	must(0, held.Unlock(ctx))
	must(0, <-locked)
	fmt.Println(calls)
}
