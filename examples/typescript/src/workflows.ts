/** The workflows of all examples: `npm run build` makes one bundle of them, which every worker loads. */
export * from './approval/workflows';
export * from './exports/workflows';
export * from './order/workflows';
export * from './reminder/workflows';
export * from './sale/workflows';
export * from './schedule/workflows';
