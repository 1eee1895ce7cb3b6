// A js-libp2p peer that does what it is told: a JSON object a line in, a JSON object a line out.
import { createInterface } from 'node:readline'
import { noise } from '@chainsafe/libp2p-noise'
import { yamux } from '@chainsafe/libp2p-yamux'
import { gossipsub } from '@libp2p/gossipsub'
import { identify } from '@libp2p/identify'
import { ping } from '@libp2p/ping'
import { tcp } from '@libp2p/tcp'
import { createLibp2p } from 'libp2p'
import { multiaddr } from '@multiformats/multiaddr'

const say = (event) => process.stdout.write(JSON.stringify(event) + '\n')
const node = await createLibp2p({
  addresses: { listen: ['/ip4/127.0.0.1/tcp/0'] },
  transports: [tcp()],
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()],
  services: { identify: identify(), ping: ping(), pubsub: gossipsub({ allowPublishToZeroTopicPeers: true }) }
})
node.addEventListener('peer:identify', ({ detail }) => {
  say({ event: 'identified', peer: detail.peerId.toString(), protocols: detail.protocols })
})
const pubsub = node.services.pubsub
const heard = ({ detail }) => {
  const message = detail.msg ?? detail
  say({ event: 'message', topic: message.topic, data: Buffer.from(message.data).toString('base64') })
}
pubsub.addEventListener('message', heard)
say({ event: 'ready', peer: node.peerId.toString() })

const doing = {
  dial: async ({ address }) => { await node.dial(multiaddr(address)) },
  ping: async ({ address }) => ({ ms: await node.services.ping.ping(multiaddr(address)) }),
  subscribe: async ({ topic }) => { pubsub.subscribe(topic) },
  subscribers: async ({ topic }) => ({ peers: pubsub.getSubscribers(topic).map(String) }),
  publish: async ({ topic, data }) => { await pubsub.publish(topic, Buffer.from(data, 'base64')) }
}
for await (const line of createInterface({ input: process.stdin })) {
  const asked = JSON.parse(line)
  try {
    say({ event: 'done', number: asked.number, ...(await doing[asked.do](asked)) })
  } catch (error) {
    say({ event: 'failed', number: asked.number, why: String(error) })
  }
}
await node.stop()
