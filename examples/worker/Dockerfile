FROM node:26-slim
WORKDIR /app
ENV NODE_ENV=production
COPY package*.json ./
RUN npm install
COPY . .
USER node
# Without a shell or npm in between, so that SIGTERM reaches the worker.
CMD ["node", "worker.js"]
